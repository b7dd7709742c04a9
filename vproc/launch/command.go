package launch

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path"
	"runtime"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/errno"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/loadlist"
)

const maxWords = 256 << 10

// program is the file that a held process has opened.
type program struct {
	path   string
	stat   unix.Stat_t
	listed bool // else the process descends from bash-ll
}

// describe is for a process that is still held.
func describe(h held) program {
	p := program{listed: h.listed}
	p.path, _ = os.Readlink(fmt.Sprintf("/proc/self/fd/%d", h.file)) // for people
	_ = unix.Fstat(h.file, &p.stat)                                  // else it is at no path
	return p
}

// namesOf is what another node must have for the command of a held process, or why that stays.
func namesOf(pid int, p program) ([]string, error) {
	if err := mayLeave(pid, p); err != nil {
		return nil, err
	}
	file, argv, env, err := callOf(pid)
	if err != nil {
		return nil, err
	}
	dir, err := os.Readlink(fmt.Sprintf("/proc/%d/cwd", pid))
	if err != nil {
		return nil, err
	}
	if !path.IsAbs(file) {
		file = dir + "/" + file
	}
	// The kernel opens an interpreter with a lock that who wants to trace the process would wait for.
	if loadlist.OfNode(path.Clean(file)) || !p.isAt(pid, file) {
		return nil, fmt.Errorf("it is the interpreter of %.80q; register the script instead", file)
	}
	names, err := loadlist.Names(dir, slices.Concat([]string{file}, argv[min(1, len(argv)):]), env)
	return append(names, file), err
}

// mayLeave refuses by what the process and the program are. The move refuses more.
func mayLeave(pid int, p program) error {
	status, err1 := proc.File(pid, "status")
	fds, err2 := proc.Numbers(fmt.Sprintf("/proc/%d/fd", pid))
	var caller, own unix.Stat_t
	if err := cmp.Or(err1, err2, unix.Stat(fmt.Sprintf("/proc/%d/exe", pid), &caller),
		unix.Stat("/proc/self/exe", &own)); err != nil {
		return err
	}
	switch ssi := loadlist.FileOf(&own); {
	case loadlist.FileOf(&caller) == ssi, loadlist.FileOf(&p.stat) == ssi, // onnode has chosen, or is going to
		!p.listed && path.Base(path.Dir(p.path)) == "sbin":
		return errno.New(errno.Permission, "", 0, "it must run on this node")
	case p.stat.Mode&(unix.S_ISUID|unix.S_ISGID) != 0:
		return errors.New("it is set-user-ID or set-group-ID")
	case string(proc.Field(status, "Threads")) != "1":
		return errors.New("its caller is multithreaded")
	}
	for _, fd := range fds {
		if fd > unix.Stderr && inherited(pid, fd) {
			return fmt.Errorf("it inherits descriptor %d", fd)
		}
	}
	return nil
}

// inherited reports whether a descriptor stays open across execve.
func inherited(pid, fd int) bool {
	var flags int
	info, _ := proc.File(pid, fmt.Sprint("fdinfo/", fd))
	_, _ = fmt.Sscanf(string(proc.Field(info, "flags")), "%o", &flags)
	return flags&unix.O_CLOEXEC == 0
}

// isAt reports whether an absolute path of a process leads to the program.
func (p program) isAt(pid int, name string) bool {
	root, err := os.Open(fmt.Sprintf("/proc/%d/root", pid))
	if err != nil {
		return false
	}
	defer func() { _ = root.Close() }()
	fd, err := loadlist.Look(root, name, 0)
	if err != nil {
		return false
	}
	defer func() { _ = unix.Close(fd) }()
	var st unix.Stat_t
	return unix.Fstat(fd, &st) == nil && loadlist.FileOf(&st) == loadlist.FileOf(&p.stat)
}

// callOf reads the arguments of the execve in which a process waits.
func callOf(pid int) (file string, argv, env []string, err error) {
	var call proc.Syscall
	for range 100 { // it may not be asleep yet
		if call, err = proc.ReadSyscall(pid); !call.Running {
			break
		}
		_ = unix.Nanosleep(&unix.Timespec{Nsec: 50000}, nil)
	}
	if call.Nr != unix.SYS_EXECVE || runtime.GOARCH != "amd64" {
		return "", nil, nil, cmp.Or(err, errors.New("it was not started by the x86-64 execve(2)"))
	}
	name, e := sys.ReadText(pid, call.Args[0], unix.PathMax, unix.ENAMETOOLONG)
	argv, e1 := texts(pid, call.Args[1])
	env, e2 := texts(pid, call.Args[2])
	if e = cmp.Or(e, e1, e2); e != 0 {
		return "", nil, nil, fmt.Errorf("read its arguments: %w", e)
	}
	return string(name), argv, env, nil
}

// texts reads a list of strings that a null pointer ends.
func texts(pid int, addr uint64) (all []string, e unix.Errno) {
	for left := maxWords; addr != 0; addr += 8 {
		var b [8]byte
		if sys.ReadMemory(pid, addr, b[:]) != len(b) {
			return nil, unix.EFAULT
		}
		at := binary.NativeEndian.Uint64(b[:])
		if at == 0 {
			break
		}
		s, e := sys.ReadText(pid, at, left, unix.E2BIG)
		if e != 0 {
			return nil, e
		}
		all, left = append(all, string(s)), left-len(s)-len(b)
	}
	return all, 0
}
