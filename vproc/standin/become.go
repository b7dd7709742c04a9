package standin

import (
	"encoding/binary"
	"errors"
	"io"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/trampoline"
)

// Descriptors of a stand-in that becomes a process; see ensureRoot.
const (
	daemonFD  = 3 // pidfd of this process
	firstFD   = 4 // to 6: those of the command
	statusFD  = 7 // close-on-exec: says by its end that the program runs
	programFD = 8
	selfFD    = 9 // pidfd of the placeholder
)

// become has a stand-in become the process of s.
func (m *Maker) become(p *standin, s *proc.Spec, family Family, files []*os.File) (*os.File, error) {
	if leader := m.all[s.Place.Session]; s.Session && !s.Background && leader != nil && leader != p {
		if err := m.foreground(leader, s.Place.Group); err != nil {
			return nil, err
		}
	}
	r, w, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer func() { _ = r.Close() }()
	err = m.prepare(p, s, append(files[:3:3], w, family.Program))
	_ = w.Close()
	if err == nil && family.Undo != nil {
		err = family.Undo(m.semop(p))
	}
	if err != nil {
		return nil, err
	}
	sh := m.sheet()
	// A placeholder that wakes for another reason finds these orders before it takes SIGUSR1, which would then kill
	// the program. It therefore waits until the signal has been sent, and discards it.
	sh.add(sys.AwaitRelease())
	sh.order(0, unix.SYS_RT_SIGTIMEDWAIT, sh.put(uint64Bytes(1<<(unix.SIGUSR1-1))), 0, sh.put(make([]byte, 16)), 8)
	if !family.Job { // on its home node, a member may already have received signals
		sh.order(0, unix.SYS_RT_SIGPROCMASK, unix.SIG_SETMASK, sh.put(make([]byte, 8)), 0, 8)
	}
	pauses := family.Inherits && p.template != nil || p.sharesTable
	if pauses {
		sh.order(0, unix.SYS_PPOLL) // never returns without descriptors, a timeout or a signal handler
	}
	exec := sh.order(0, unix.SYS_EXECVEAT, programFD, sh.text(""), sh.texts(s.Argv), sh.texts(s.Env),
		unix.AT_EMPTY_PATH)
	// The status pipe has no reader if the daemon has crashed.
	sh.order(0, unix.SYS_RT_SIGPROCMASK, unix.SIG_BLOCK, sh.put(uint64Bytes(1<<(unix.SIGPIPE-1))), 0, 8)
	sh.order(0, unix.SYS_WRITE, statusFD, sh.text("f"), 1)
	sh.order(0, unix.SYS_EXIT_GROUP, 127)
	own, err := unix.FcntlInt(uintptr(p.pidfd), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	pidfd := os.NewFile(uintptr(own), "pidfd")
	if family.BeforeExec != nil {
		family.BeforeExec(pidfd)
	}
	if _, err := m.give(p, sh); err != nil {
		_ = pidfd.Close()
		return nil, err
	}
	m.arena.Release()
	if pauses {
		err = awaitPause(p)
	} else {
		err = readStatus(r)
	}
	switch {
	case errors.Is(err, io.EOF), pauses && err == nil:
		return pidfd, nil
	case err == nil:
		_, e, _ := m.arena.Result(exec)
		command := s.Command()
		err = command.Next(command.NotFound(), command.Name, e)
	}
	_ = pidfd.Close()
	return nil, err
}

// readStatus reads one byte from the status pipe. It tries twice, because a deadline that passes while this daemon is
// stopped fails the read even if the result is there.
func readStatus(r *os.File) (err error) {
	for range 2 {
		_ = r.SetReadDeadline(time.Now().Add(orderTime / 2))
		if _, err = io.ReadFull(r, make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
			break
		}
	}
	return err
}

// semop has a stand-in call semop(2).
func (m *Maker) semop(p *standin) sys.Semop {
	return func(set int, operations []byte) error {
		sh := m.sheet()
		call := sh.order(0, unix.SYS_SEMOP, uint64(set), sh.put(operations), uint64(len(operations)/sys.OperationSize))
		if err := m.carryOut(p, sh); err != nil {
			return err
		}
		if _, e, _ := m.arena.Result(call); e != 0 {
			return e
		}
		return nil
	}
}

// prepare gives p all of s but the program. files become its descriptors from firstFD to programFD.
func (m *Maker) prepare(p *standin, s *proc.Spec, files []*os.File) error {
	sh := m.sheet()
	if p.sharesTable {
		sh.resetTable(p.pid)
	}
	sh.order(0, unix.SYS_CLOSE_RANGE, daemonFD, 1<<32-1, 0)
	needed := []int{sh.order(sys.Needed, unix.SYS_PIDFD_OPEN, uint64(os.Getpid()))}
	for _, f := range files {
		if err := sys.Control(f, func(fd int) error {
			needed = append(needed, sh.order(sys.Needed, unix.SYS_PIDFD_GETFD, daemonFD, uint64(fd)))
			return nil
		}); err != nil {
			return err
		}
	}
	needed = append(needed, sh.order(sys.Needed, unix.SYS_PIDFD_GETFD, daemonFD, uint64(p.pidfd)))
	for i := range uint64(3) {
		needed = append(needed, sh.order(sys.Needed, unix.SYS_DUP3, firstFD+i, i, 0))
	}
	sh.order(0, unix.SYS_CLOSE_RANGE, daemonFD, statusFD-1, 0)
	if s.Path == proc.DescriptorPath(trampoline.FD) {
		needed = append(needed, sh.order(sys.Needed, unix.SYS_DUP3, programFD, trampoline.FD, 0))
	}
	sh.order(0, unix.SYS_UMASK, uint64(s.Umask))
	needed = append(needed, sh.order(sys.Needed, unix.SYS_SETPRIORITY, unix.PRIO_PROCESS, 0, uint64(int64(s.Nice))))
	m.limits(sh, s)
	for sig := range 64 {
		if s.Ignored>>sig&1 != 0 {
			sh.setAction(unix.Signal(sig+1), ignoreSignal)
		}
	}
	// A shared root may have been mounted over the placeholder's. Unlike chroot(2), this asks no file system.
	needed = append(needed, sh.order(sys.Needed, unix.SYS_SETNS, selfFD, unix.CLONE_NEWNS))
	for _, step := range s.Steps() {
		needed = append(needed, sh.call(step))
	}
	if err := m.carryOut(p, sh); err != nil {
		return err
	}
	for _, i := range needed {
		if _, e, ran := m.arena.Result(i); e != 0 || !ran {
			return unplaceable("step %d of %s: %w", i, p, e)
		}
	}
	return nil
}

// limits orders the resource limits of s: the hard ones too, or, if that is not
// permitted, the soft ones within the hard ones that are there.
func (m *Maker) limits(sh *sheet, s *proc.Spec) {
	pair := func(cur, most uint64) uint64 {
		return sh.put(binary.NativeEndian.AppendUint64(binary.NativeEndian.AppendUint64(nil, cur), most))
	}
	for _, l := range s.Limits {
		var own unix.Rlimit
		if err := unix.Getrlimit(int(l.Resource), &own); err != nil {
			continue
		}
		sh.order(0, unix.SYS_PRLIMIT64, 0, uint64(l.Resource), pair(l.Cur, l.Max), 0)
		sh.add(sys.Order{
			Nr: unix.SYS_PRLIMIT64, Args: [6]uint64{0, uint64(l.Resource), pair(min(l.Cur, own.Max), own.Max), 0},
			After: unix.EPERM,
		})
	}
}
