package sys

import (
	"encoding/binary"
	"fmt"
	"runtime"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Program is a process that Start creates.
type Program struct {
	File      string // to be executed, as for execve(2)
	FD        int    // if not 0, the new process executes this descriptor instead of File
	Argv, Env []string
	Files     []int // its descriptors, from 0 on
	PID       int   // what it is to have; 0: any
	Sibling   bool  // it is a child of this process's parent
	// Steps are what it does, with its descriptors and as this process, before it executes File. The first
	// one that fails is the last.
	Steps []Call
}

// openFiles is INR_OPEN_CUR of include/uapi/linux/fs.h.
const openFiles = 1024

// StepError tells which step of a Program failed; len(Steps) is the execution.
type StepError struct {
	Step  int
	Errno unix.Errno
}

func (e *StepError) Error() string { return fmt.Sprintf("step %d: %s", e.Step, e.Errno.Error()) }

func (e *StepError) Unwrap() error { return e.Errno }

// Start creates a process and returns when it executes its program. It is what syscall.ForkExec is, for
// a process that needs a certain PID (unix.EEXIST: it is taken), or steps that package syscall does not know. pidfd is
// the caller's to close.
//
// Where the Go runtime raised the soft limit of open files for itself, and does not tell what it was, the new
// process has the kernel's own (INR_OPEN_CUR). No signal is blocked in it, whatever the calling thread blocks.
//
// Until it executes its program the process shares the memory of this one, and may have another
// user already: the steps must leave it a permitted capability that this user has not (Guard).
func Start(p *Program) (pid int, pidfd int, err error) {
	files, closeFiles, err := above(p.Files)
	if err != nil {
		return 0, -1, err
	}
	defer closeFiles()
	calls := make([]Call, 0, len(files)+len(p.Steps)+3)
	for i, fd := range files {
		calls = append(calls, Call{Nr: unix.SYS_DUP3, Args: [6]uint64{uint64(fd), uint64(i), 0}})
	}
	var open unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &open); err == nil && open.Cur == open.Max-1 {
		// init of syscall/rlimit.go
		soft := binary.NativeEndian.AppendUint64(nil, min(openFiles, open.Max))
		calls = append(calls, Call{
			Nr: unix.SYS_PRLIMIT64, Args: [6]uint64{0, unix.RLIMIT_NOFILE},
			Mem: []Memory{{Arg: 2, Data: binary.NativeEndian.AppendUint64(soft, open.Max)}},
		})
	}
	before := len(calls)
	calls = append(calls, p.Steps...)
	j := newJob(len(calls) + 2) // and the two that follow
	calls = append(calls, Call{Nr: unix.SYS_RT_SIGPROCMASK, Args: [6]uint64{unix.SIG_SETMASK, 0, 0, 8},
		Mem: []Memory{{Arg: 1, Data: make([]byte, 8)}}})
	argv, env := newStrings(p.Argv), newStrings(p.Env)
	j.strings = [...]*cStrings{argv, env}
	calls = append(calls, p.exec(argv, env))
	if err := j.add(calls); err != nil {
		return 0, -1, err
	}
	for i := range j.ops {
		j.ops[i].must = 1
	}
	if err := ReusePID(p.PID, func() (err error) {
		pid, pidfd, err = j.start(p)
		return err
	}); err != nil {
		return 0, -1, err
	}
	_ = j.results(calls) // what was not made follows a step that failed, or the execution
	for i := range calls {
		if e := calls[i].Errno(); e != 0 {
			_ = unix.Close(pidfd)
			if !p.Sibling {
				reap(pid)
			}
			return 0, -1, &StepError{max(0, min(i-before, len(p.Steps))), e}
		}
	}
	return pid, pidfd, nil
}

// exec returns the call that executes the program.
func (p *Program) exec(argv, env *cStrings) Call {
	words, variables := address(&argv.list[0]), address(&env.list[0])
	if p.FD != 0 {
		return Call{Nr: unix.SYS_EXECVEAT, Args: [6]uint64{uint64(p.FD), 0, words, variables, unix.AT_EMPTY_PATH},
			Mem: []Memory{{Arg: 1, Data: []byte{0}}}}
	}
	return Call{Nr: unix.SYS_EXECVE, Args: [6]uint64{0, words, variables},
		Mem: []Memory{{Arg: 0, Data: append([]byte(p.File), 0)}}}
}

// start makes the process and waits until it does not use the memory of this one any more.
func (j *job) start(p *Program) (pid, pidfd int, err error) {
	j.mask[0] = ^uint64(0)
	j.alive = 1
	j.clone = cloneArgs{
		flags:    unix.CLONE_VM | unix.CLONE_CLEAR_SIGHAND | unix.CLONE_CHILD_CLEARTID | unix.CLONE_PIDFD,
		pidfd:    uint64(uintptr(unsafe.Pointer(&j.pidfd))),
		childTID: uint64(uintptr(unsafe.Pointer(&j.alive))),
	}
	if p.Sibling {
		j.clone.flags |= unix.CLONE_PARENT
	} else {
		j.clone.exitSignal = uint64(unix.SIGCHLD)
	}
	if p.PID > 0 {
		j.tid = int32(p.PID)
		j.clone.setTID, j.clone.setTIDSize = uint64(uintptr(unsafe.Pointer(&j.tid))), 1
	}
	syscall.ForkLock.Lock() // no descriptor is inherited that is being opened
	r := deputyClone(&j.clone, unsafe.Sizeof(j.clone), &j.ops[0], uintptr(len(j.ops)), &j.mask)
	syscall.ForkLock.Unlock()
	if r < 0 {
		return 0, -1, fmt.Errorf("clone3: %w", unix.Errno(-r))
	}
	for !j.await(deputyPatience) { // a file system may hang
	}
	runtime.KeepAlive(j)
	return int(r), int(j.pidfd), nil
}

// above gives the files of a new process numbers that are none of its own, so that they can be put into
// their places one after the other.
func above(files []int) (moved []int, closeAll func(), err error) {
	closeAll = func() {
		for _, fd := range moved {
			_ = unix.Close(fd)
		}
	}
	for _, fd := range files {
		to, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, len(files))
		if err != nil {
			closeAll()
			return nil, nil, fmt.Errorf("descriptor %d: %w", fd, err)
		}
		moved = append(moved, to)
	}
	return moved, closeAll, nil
}

// cStrings is a list of strings as execve(2) takes it.
type cStrings struct {
	list []uintptr // ends with 0
	text []byte
}

func newStrings(all []string) *cStrings {
	size := 1
	for _, s := range all {
		size += len(s) + 1
	}
	c := &cStrings{list: make([]uintptr, 0, len(all)+1), text: make([]byte, 0, size)}
	for _, s := range all {
		at := len(c.text)
		c.text = append(append(c.text, s...), 0)
		c.list = append(c.list, uintptr(unsafe.Pointer(&c.text[at])))
	}
	c.list = append(c.list, 0)
	return c
}
