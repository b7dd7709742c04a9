package surrogate

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/inject"
)

// Shed has it give up what execve(2) has left of the process, and take a name. The descriptors in keep, a
// result of Lockable, stay open.
func (p *Process) Shed(name string, keep ...int) error {
	return p.do(func(t *tracee) error { return t.shed(name, keep) })
}

// shedDelay is how long ShedSoon may wait.
const shedDelay = 10 * time.Millisecond

// ShedSoon is like Shed, but takes effect only before the next request other than Exit, or after shedDelay. The
// surrogate of a brief command is thus spared the work.
func (p *Process) ShedSoon(name string) {
	p.turn.Lock()
	defer p.turn.Unlock()
	p.unshed = name
	time.AfterFunc(shedDelay, func() {
		p.turn.Lock()
		due := p.unshed != ""
		if p.turn.Unlock(); due {
			_ = p.do(func(*tracee) error { return nil }) // it fails after the end
		}
	})
}

func (t *tracee) shed(name string, keep []int) error {
	t.closeChannel()
	for which := range 3 {
		_, _ = t.call(unix.SYS_SETITIMER, which, inject.Bytes(unix.Itimerval{}), 0)
	}
	_, _ = t.call(unix.SYS_CHDIR, []byte("/\x00"))
	_, _ = t.call(unix.SYS_PRCTL, unix.PR_SET_NAME, fmt.Appendf(nil, "%.15s\x00", name))
	return t.closeExcept(keep)
}

// Terminal opens its controlling terminal, for the caller.
func (p *Process) Terminal() (f *os.File, err error) {
	err = p.do(func(t *tracee) error {
		fd, err := t.call(unix.SYS_OPENAT, unix.AT_FDCWD, []byte("/dev/tty\x00"), unix.O_RDWR|unix.O_NONBLOCK)
		if err == nil {
			f, err = t.take(fd, "/dev/tty")
		}
		return err
	})
	return f, err
}

// Dial connects a socket of unix(7) for the caller, whose peer takes it for the surrogate's.
func (p *Process) Dial(path string) (f *os.File, err error) {
	address := append(inject.Bytes(uint16(unix.AF_UNIX)), path...)
	err = p.do(func(t *tracee) error {
		fd, err := t.call(unix.SYS_SOCKET, unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_NONBLOCK, 0)
		if err != nil {
			return err
		}
		_, refused := t.call(unix.SYS_CONNECT, fd, address, len(address))
		if f, err = t.take(fd, path); refused != nil {
			_ = f.Close()
		}
		return cmp.Or(refused, err)
	})
	return f, err
}

// take takes a descriptor away from it.
func (t *tracee) take(fd int, name string) (*os.File, error) {
	own, err := unix.PidfdGetfd(t.pidfd, fd, 0)
	if _, _ = t.call(unix.SYS_CLOSE, fd); err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(own), name), nil
}

// Fork has it make a process of a PID that runs sys.Idle as root: its child, or with orphan one of init. Only root
// may, so it executes a file of that program which is set-user-ID, and then one that is not.
func (p *Process) Fork(pid int, orphan bool, asRoot, asUser string) error {
	name, _ := proc.File(p.PID, "comm") // else it was killed
	return p.do(func(t *tracee) error {
		t.closeChannel()
		user, err := t.call(unix.SYS_GETEUID)
		if err = cmp.Or(err, t.execute(asRoot)); err != nil {
			return err
		}
		if orphan {
			err = t.forkTwice(pid)
		} else {
			_, err = t.fork(pid, unix.SIGCHLD)
		}
		if _, failed := t.call(unix.SYS_SETRESUID, -1, user, user); cmp.Or(failed, t.execute(asUser)) != nil {
			_ = unix.PidfdSendSignal(t.pidfd, unix.SIGKILL, nil, 0)
			return ErrEnded
		}
		_, _ = t.call(unix.SYS_PRCTL, unix.PR_SET_NAME, append(bytes.TrimSpace(name), 0))
		return err
	})
}

// execute has it execute a file of its program.
func (t *tracee) execute(path string) error {
	// The path is its first argument, too, and the list follows it.
	text := append([]byte(path), make([]byte, 8-len(path)%8)...)
	list := int(t.registers.SP) + len(text)
	_, err := t.call(unix.SYS_EXECVE, append(text, inject.Bytes([2]uint64{t.registers.SP})...), list, list+8)
	return err
}

// fork is clone3(2) for a PID; 0: for any.
func (t *tracee) fork(pid int, exit unix.Signal) (child int, err error) {
	args := sys.CloneArgs(0, exit, 0, 0)
	if pid != 0 {
		args = sys.CloneArgs(0, exit, t.registers.SP+uint64(len(args)), 1)
	}
	err = sys.ReusePID(pid, func() (err error) {
		child, err = t.call(unix.SYS_CLONE3, append(args, inject.Bytes(int64(pid))...), len(args))
		return err
	})
	return child, err
}

// forkTwice is fork by a child that ends.
func (t *tracee) forkTwice(pid int) error {
	child, err := t.fork(0, 0)
	if err != nil {
		return err
	}
	defer func() { _, _ = t.call(unix.SYS_WAIT4, child, 0, unix.WALL, 0) }()
	p := &Process{PID: child}
	defer p.reap()
	between, err := attach(p)
	if err != nil {
		return errors.Join(err, unix.Kill(child, unix.SIGKILL))
	}
	defer func() { _ = unix.Close(between.pidfd) }()
	_, err = between.fork(pid, unix.SIGCHLD)
	_, _ = between.call(unix.SYS_EXIT_GROUP, 0)
	return err
}

// Signal sends the surrogate a signal.
func (p *Process) Signal(sig unix.Signal) {
	_ = p.do(func(t *tracee) error { return unix.PidfdSendSignal(t.pidfd, sig, nil, 0) })
}

// Exit ends it as wait(2) is to tell, but without a core dump, and returns when its parent can know. The
// signals that it has not taken yet are left for Next.
func (p *Process) Exit(ws unix.WaitStatus) {
	p.turn.Lock()
	p.unshed = ""
	p.turn.Unlock()
	_ = p.do(func(t *tracee) error {
		pending, _ := sys.PendingSignals(t.PID, true) // else it was killed
		for _, info := range pending {
			t.caught(info)
		}
		code := ws.ExitStatus()
		t.exits = true
		if ws.Signaled() {
			_, _ = t.call(unix.SYS_PRCTL, unix.PR_SET_DUMPABLE, 0)
			_, code = t.raise(ws.Signal(), ws.Signal()), 128+int(ws.Signal())
		}
		if !t.over && t.aim(unix.SYS_EXIT_GROUP, [6]uint64{uint64(code)}) == nil {
			for !t.over { // it may first report a stop
				_ = unix.PtraceCont(t.PID, 0) // else it was killed
				_, _ = t.await()
			}
		}
		return nil
	})
	<-p.done
}
