package sys

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"
)

// The descriptors of a Worker. Number 0 is a pidfd of its parent.
const (
	workerSocket = 1 + iota
	workerLock
	workerFile
)

// The steps of a Worker's loop.
const (
	stepMark = iota
	stepCall
	stepReply
	stepAwait
	loopSteps
)

// Worker is a deputy that reads or writes one file on request. If this process is killed, the Worker completes its
// call, records the result and exits. A call may block indefinitely, so a Worker shares only this process's memory,
// and not its descriptors. Close may be called during Wait; other calls must not overlap.
type Worker struct {
	pid           int
	pidfd, socket *os.File

	// The memory that the process uses.
	job     *job
	loop    []op
	caps    [2][2]unix.CapUserData // during and after the setup
	lock    unix.Flock_t
	name    [16]byte
	message byte
	ignored int64
}

func address[T any](p *T) uint64 { return uint64(uintptr(unsafe.Pointer(p))) }

// ReserveLowDescriptors permanently occupies the descriptors that a starting Worker copies and closes
// (NR_OPEN_DEFAULT in dup_fd of fs/file.c). Closing a user's file among them could wait for its server.
func ReserveLowDescriptors() {
	const copied = 64
	for fd := 0; fd >= 0 && fd < copied-1; {
		fd, _ = unix.Eventfd(0, unix.EFD_CLOEXEC)
	}
}

// StartWorker starts a Worker for fd with the credentials of this thread, which must permit CAP_SYS_PTRACE. Until
// it exits, the Worker holds a shared POSIX lock on byte lockAt of lockFD; see AwaitWorkers.
func StartWorker(fd, lockFD int, lockAt int64) (*Worker, error) {
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("start a helper process: %w", err)
	}
	defer func() { _ = unix.Close(ends[1]) }()
	j := &job{mask: [2]uint64{^uint64(0)}}
	w := &Worker{job: j, socket: os.NewFile(uintptr(ends[0]), "helper socket"),
		lock: unix.Flock_t{Type: unix.F_RDLCK, Start: lockAt, Len: 1}}
	w.program(ends[1], lockFD, fd)
	j.clone = cloneArgs{pidfd: address(&j.pidfd),
		flags: unix.CLONE_VM | unix.CLONE_FILES | unix.CLONE_FS | unix.CLONE_SIGHAND | unix.CLONE_PIDFD}
	if w.pid = int(deputyClone(&j.clone, unsafe.Sizeof(j.clone), &j.ops[0], uintptr(len(j.ops)), &j.mask)); w.pid < 0 {
		_ = w.socket.Close()
		return nil, fmt.Errorf("start a helper process: %w", unix.Errno(-w.pid))
	}
	w.pidfd = os.NewFile(uintptr(j.pidfd), "pidfd")
	for err = unix.EINTR; errors.Is(err, unix.EINTR); {
		err = w.Wait()
	}
	if err != nil {
		w.Close()
		return nil, fmt.Errorf("start a helper process: %w", err)
	}
	return w, nil
}

// program writes the Worker's steps. The first pass through the loop only reports that the setup has succeeded.
func (w *Worker) program(fds ...int) {
	j := w.job
	step := func(nr uint64, args ...uint64) {
		o := op{nr: nr, ret: &w.ignored, must: 1}
		copy(o.args[:], args)
		j.ops = append(j.ops, o)
	}
	j.header.Version = unix.LINUX_CAPABILITY_VERSION_3
	_ = unix.Capget(&j.header, &w.caps[1][0]) // otherwise capset(2) fails
	w.caps[0] = w.caps[1]
	w.caps[0][0].Effective |= Guard
	copy(w.name[:], "ssi-stream")

	step(unix.SYS_CLOSE_RANGE, 0, 1<<32-1, unix.CLOSE_RANGE_UNSHARE)
	step(unix.SYS_PRCTL, unix.PR_SET_NAME, address(&w.name))
	step(unix.SYS_PRCTL, unix.PR_SET_PDEATHSIG, uint64(unix.SIGCONT))
	step(unix.SYS_PIDFD_OPEN, uint64(os.Getpid()))
	step(unix.SYS_CAPSET, address(&j.header), address(&w.caps[0]))
	for _, fd := range fds {
		step(unix.SYS_PIDFD_GETFD, 0, uint64(fd))
	}
	step(unix.SYS_CAPSET, address(&j.header), address(&w.caps[1]))
	step(unix.SYS_FCNTL, workerLock, unix.F_SETLK, address(&w.lock))

	step(unix.SYS_GETPID)
	step(unix.SYS_GETPID)
	step(unix.SYS_WRITE, workerSocket, address(&w.message), 1)
	step(unix.SYS_READ, workerSocket, address(&w.message), 1)
	w.loop = j.ops[len(j.ops)-loopSteps:]
	w.loop[stepAwait].repeat = loopSteps
}

// Begin requests a call of pwrite(2), or another that takes the first of its arguments. r must have been reset, and b
// must not belong to Go. Both are in use until Wait has returned something other than EINTR, or Close has returned.
func (w *Worker) Begin(nr uintptr, b []byte, offset int64, r *Receipt) {
	w.loop[stepMark].ret = &r.started
	w.loop[stepCall] = op{nr: uint64(nr), ret: &r.result,
		args: [6]uint64{workerFile, address(unsafe.SliceData(b)), uint64(len(b)), uint64(offset)}}
	if _, err := w.socket.Write([]byte{0}); err != nil {
		_ = Control(w.pidfd, killAndWait) // Wait reports it
	}
}

// Wait waits for the end of the call. After EINTR, the call continues. After any other error, the Worker must be
// closed before its Receipt is read.
func (w *Worker) Wait() error {
	return Control(w.pidfd, func(pidfd int) error {
		return Control(w.socket, func(socket int) error {
			if err := awaitWorker(pidfd, socket); err != nil {
				return err
			}
			if n, _, _ := unix.Recvfrom(socket, make([]byte, 1), unix.MSG_DONTWAIT); n != 1 {
				return ErrDeputyLost
			}
			return nil
		})
	})
}

// Close kills the Worker, and waits until it has closed its file. It must be called exactly once.
func (w *Worker) Close() {
	_ = Control(w.pidfd, killAndWait)
	reap(w.pid)
	_, _ = w.pidfd.Close(), w.socket.Close()
	runtime.KeepAlive(w)
}

// awaitWorker waits until a process has exited or socket, which may be -1, is readable. It undoes any SIGSTOP.
func awaitWorker(pidfd, socket int) error {
	const continueInterval = 1000 // milliseconds
	fds := []unix.PollFd{{Fd: int32(pidfd), Events: unix.POLLIN}, {Fd: int32(socket), Events: unix.POLLIN}}
	for {
		if n, err := unix.Poll(fds, continueInterval); n != 0 {
			return err
		}
		_ = unix.PidfdSendSignal(pidfd, unix.SIGCONT, nil, 0)
	}
}

func killAndWait(pidfd int) error {
	_ = unix.PidfdSendSignal(pidfd, unix.SIGKILL, nil, 0) // it may have exited
	for {
		if err := awaitWorker(pidfd, -1); !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}

// AwaitWorkers waits until the Workers of a dead process that hold the given lock have exited. A signal interrupts it.
func AwaitWorkers(lockFD int, lockAt int64) error {
	return eachWorker(lockFD, lockAt, func(pidfd int) error { return awaitWorker(pidfd, -1) })
}

// KillWorkers is like AwaitWorkers, but kills them first.
func KillWorkers(lockFD int, lockAt int64) error { return eachWorker(lockFD, lockAt, killAndWait) }

// eachWorker calls end for a holder of the lock until there is none.
func eachWorker(lockFD int, lockAt int64, end func(pidfd int) error) error {
	holder := func() (int, error) {
		lock := unix.Flock_t{Type: unix.F_WRLCK, Start: lockAt, Len: 1}
		err := unix.FcntlFlock(uintptr(lockFD), unix.F_GETLK, &lock)
		return int(lock.Pid), err
	}
	for {
		pid, err := holder()
		if pid == 0 {
			return err
		}
		pidfd, err := unix.PidfdOpen(pid, 0)
		still, failed := holder() // otherwise the PID may have been reused
		if err == nil {
			if still == pid {
				err = end(pidfd)
			}
			_ = unix.Close(pidfd)
		}
		if failed != nil || err != nil && still == pid {
			return cmp.Or(failed, err)
		}
	}
}
