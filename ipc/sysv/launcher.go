package sysv

import (
	"context"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"ssi/internal/errno"
	"ssi/internal/sys"
)

// Deputies have PIDs below the range of any node, so other nodes do not list them.
const firstPID, pidCount = 24 << 10, 8 << 10

var errStopping = errno.New(errno.Unavailable, "", 0, "iod is stopping")

// Launcher starts the processes of deputies from a thread with its own descriptor table. They therefore never hold
// the files and sockets that iod serves.
type Launcher struct {
	ctx   context.Context
	stop  context.CancelFunc
	work  chan func()
	ended chan struct{}
	next  int // counts the PIDs that were tried; belongs to the thread
}

// NewLauncher must be called before any subsystem opens files: the thread keeps what is open until Close.
func NewLauncher() (*Launcher, error) {
	l := &Launcher{work: make(chan func()), ended: make(chan struct{})}
	l.ctx, l.stop = context.WithCancel(context.Background())
	ready := make(chan error)
	go func() {
		defer close(l.ended)
		_ = sys.OnThread(func() error {
			ready <- unix.Unshare(unix.CLONE_FILES)
			for {
				select {
				case f := <-l.work:
					f()
				case <-l.ctx.Done():
					return nil
				}
			}
		})
	}()
	if err := <-ready; err != nil {
		l.Close()
		return nil, os.NewSyscallError("unshare", err)
	}
	return l, nil
}

// Close ends the thread. The deputies keep running.
func (l *Launcher) Close() {
	l.stop()
	<-l.ended
}

// start runs program as a child of PID 1. The kernel kills it when the pipe lifeline has no writer left.
func (l *Launcher) start(arena, lifeline, program *os.File) (pid int, err error) {
	done := make(chan struct{})
	select {
	case l.work <- func() {
		defer close(done)
		pid, err = l.execute(arena, lifeline, program)
	}:
		<-done
		return pid, err
	case <-l.ctx.Done():
		return 0, errStopping
	}
}

func (l *Launcher) execute(files ...*os.File) (int, error) {
	p := &sys.Program{File: "/proc/self/fd/2", Argv: []string{deputyName}, Sibling: true}
	for i, mode := range []int{unix.O_RDWR, unix.O_RDONLY, unix.O_RDONLY} {
		fd, err := reopen(files[i], mode)
		if err != nil {
			return 0, err
		}
		defer func() { _ = unix.Close(fd) }()
		p.Files = append(p.Files, fd)
	}
	for range pidCount {
		p.PID = firstPID + l.next%pidCount
		l.next++
		// The last step is a writer until execve(2), which raises the signal even if iod has died before.
		p.Steps = append(signalOnHangUp(1, p.PID, unix.SIGKILL), sys.Call{
			Nr: unix.SYS_OPENAT, Args: [6]uint64{2: unix.O_WRONLY | unix.O_CLOEXEC},
			Mem: []sys.Memory{{Arg: 1, Data: []byte("/proc/self/fd/1\x00")}}})
		if pid, pidfd, err := sys.Start(p); err == nil {
			return pid, unix.Close(pidfd)
		} else if !errors.Is(err, unix.EEXIST) {
			return 0, err
		}
	}
	return 0, errors.New("no PID is free")
}

// reopen creates a new open file description for f in the descriptor table of the calling thread.
func reopen(f *os.File, mode int) (int, error) {
	fd, err := unix.Open(fmt.Sprint("/proc/self/fd/", f.Fd()), mode|unix.O_CLOEXEC, 0)
	return fd, os.NewSyscallError("open", err)
}

// signalOnHangUp returns the calls that make the read end of a pipe signal a process when the last writer closes.
func signalOnHangUp(fd, pid int, signal unix.Signal) []sys.Call {
	return []sys.Call{
		{Nr: unix.SYS_FCNTL, Args: [6]uint64{uint64(fd), unix.F_SETOWN, uint64(pid)}},
		{Nr: unix.SYS_FCNTL, Args: [6]uint64{uint64(fd), unix.F_SETSIG, uint64(signal)}},
		{Nr: unix.SYS_FCNTL, Args: [6]uint64{uint64(fd), unix.F_SETFL, unix.O_ASYNC}},
	}
}

// newWriteEnd returns the write end of a new pipe. Readers use reopen.
func newWriteEnd() (*os.File, error) {
	var ends [2]int
	if err := unix.Pipe2(ends[:], unix.O_CLOEXEC); err != nil {
		return nil, os.NewSyscallError("pipe2", err)
	}
	_ = unix.Close(ends[0])
	return os.NewFile(uintptr(ends[1]), "pipe"), nil
}
