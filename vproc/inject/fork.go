package inject

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
)

// Fork has a thread that is at the end of a system call make a child, as if that call had been fork(2) of the C
// library. The child stands still. Until it is released, or executes a program, it ends with its tracer.
func (t *Thread) Fork(ctx context.Context) (*Process, error) {
	var b Batch
	address := make([]byte, 8)
	b.Call("PR_GET_TID_ADDRESS", unix.SYS_PRCTL, unix.PR_GET_TID_ADDRESS, address)
	if err := t.Run(&b); err != nil {
		return nil, err
	}
	flags, word, noted := unix.CLONE_PTRACE|int(unix.SIGCHLD), binary.NativeEndian.Uint64(address), int32(0)
	if t.p.Read(word, &noted) == nil && int(noted) == t.TID { // where glibc keeps the number of a thread
		flags |= unix.CLONE_CHILD_SETTID | unix.CLONE_CHILD_CLEARTID
	}
	pid, err := t.Call("fork", unix.SYS_CLONE, flags, 0, 0, word, 0)
	if err != nil {
		return nil, err
	}
	parent := t.p
	p := &Process{PID: int(pid), Stopped: parent.Stopped, heard: map[int]unix.WaitStatus{}, code: parent.code,
		covered: parent.covered, scratch: parent.scratch, room: parent.room, vdsoCopy: parent.vdsoCopy,
		padding: parent.padding}
	if ws, early := parent.heard[p.PID]; early {
		p.heard[p.PID] = ws
	}
	child := &Thread{TID: p.PID, InVdso: t.InVdso, p: p}
	p.Threads = []*Thread{child}
	if p.pidfd, err = unix.PidfdOpen(p.PID, 0); err != nil {
		_ = unix.Kill(p.PID, unix.SIGKILL)
		return nil, err
	}
	if err = child.awaitStop(ctx); err == nil {
		err = child.tracee().SetOptionsUnfiltered(unix.PTRACE_O_EXITKILL)
	}
	if err == nil {
		p.Memory, err = openMemory(p.PID)
	}
	if err == nil {
		child.Registers, child.Mask = t.Registers, t.Mask
		child.Registers.AX = 0
		err = p.Tidy()
	}
	if err == nil {
		p.Maps, err = proc.File(p.PID, "maps")
	}
	if err != nil {
		p.End()
		return nil, fmt.Errorf("its child: %w", err)
	}
	t.Registers.AX = uint64(pid)
	return p, t.store()
}

// Zombie gives an occupied process a child of a PID that has ended as wait(2) is to tell.
func (p *Process) Zombie(ctx context.Context, pid int, ws unix.WaitStatus) error {
	if err := p.clone("its child", pid, unix.CLONE_PTRACE, unix.SIGCHLD); err != nil {
		return err
	}
	child := &Thread{TID: pid, p: p}
	pidfd, err := unix.PidfdOpen(pid, 0)
	if err = cmp.Or(err, child.awaitStop(ctx)); err != nil {
		return err
	}
	defer func() { _ = unix.Close(pidfd) }()
	code := ws.ExitStatus()
	if ws.Signaled() {
		code = 128 + int(ws.Signal()) // if it ignores that
	}
	child.Registers = child.Registers.Calling(p.code, unix.SYS_EXIT_GROUP, [6]uint64{uint64(code)})
	if child.Mask = ^uint64(0); ws.Signaled() {
		child.Mask = ^(1 << (ws.Signal() - 1))
	}
	if ws.Signaled() { // first, so that it cannot exit with another status if the tracer dies
		err = unix.PidfdSendSignal(pidfd, ws.Signal(), nil, 0)
	}
	// These fail only after SIGKILL.
	_, _ = child.tracee().SetMask(child.Mask), child.tracee().SetRegisters(child.Registers)
	if unix.PtraceDetach(pid) != nil { // by SIGKILL: its tracer hears first
		_, _ = unix.Wait4(pid, nil, traced, nil)
	}
	const patience = 5000 // milliseconds
	for ended := []unix.PollFd{{Fd: int32(pidfd), Events: unix.POLLIN}}; err == nil; {
		if _, err := unix.Poll(ended, patience); err != unix.EINTR {
			return err
		}
	}
	return err
}
