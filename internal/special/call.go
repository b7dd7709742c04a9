package special

import (
	"encoding/binary"
	"runtime"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
)

// Use is a thread that is about to connect or send to a socket, or to open a fifo.
type Use struct {
	File File   `json:"file"`
	Name string `json:"name"` // for people
	Fifo bool   `json:"fifo"`
	TID  int    `json:"tid"`
	// Call is its line of proc_pid_syscall(5), which stays the same until the call returns.
	Call string `json:"call"`
	// Arg is the flags of the open, or the descriptor of the socket; -1 if io_uring(7) connects.
	Arg int `json:"arg"`
	// PathAt is the address of the path that is opened.
	PathAt uint64 `json:"path_at"`
	// Waited is how long it has been told to wait, in nanoseconds.
	Waited int64 `json:"waited"`
	// ID is that of the FUSE request. It tells a repetition, after a restart of iod or cfs, from the thread's next
	// call. It is 0 from an older cfs daemon.
	ID uint64 `json:"id"`
}

// Running is the Call of a thread that does not sleep.
const Running = "running"

// Doing is the Call of a thread; "" if it has ended.
func Doing(tid int) string {
	line, _ := proc.SyscallLine(tid)
	return string(line)
}

// System calls of x86: those that other machines lack, and those of 32-bit programs, whose stack is low.
const (
	open64, creat64, open32, creat32, openat32             = 2, 85, 5, 8, 295
	socketcall, connect32, sendto32, sendmsg32, sendmmsg32 = 102, 362, 369, 370, 345
)

// Parse sets Arg by Call, and reports whether that is a use of the file.
func (u *Use) Parse() bool {
	call := proc.ParseSyscall([]byte(u.Call))
	if call.Nr == proc.NoSyscall {
		return false
	}
	x86 := runtime.GOARCH == "amd64"
	narrow := x86 && call.SP|call.PC < 1<<32
	arg, ok := u.socket(uint64(call.Nr), call.Args[:], narrow)
	if u.Fifo {
		arg, ok = u.flags(uint64(call.Nr), call.Args[:], x86, narrow)
		ok = ok && arg&unseen != unseen && arg&unix.O_PATH == 0 && arg&unix.O_ACCMODE != unix.O_ACCMODE
	}
	u.Arg = arg
	return ok
}

func (u *Use) socket(nr uint64, args []uint64, narrow bool) (fd int, ok bool) {
	switch {
	case nr == unix.SYS_IO_URING_ENTER:
		return -1, true
	case narrow && nr == socketcall:
		return u.word(args[1])
	case narrow:
		return int(int32(args[0])), slices.Contains([]uint64{connect32, sendto32, sendmsg32, sendmmsg32}, nr)
	}
	return int(int32(args[0])),
		slices.Contains([]uint64{unix.SYS_CONNECT, unix.SYS_SENDTO, unix.SYS_SENDMSG, unix.SYS_SENDMMSG}, nr)
}

func (u *Use) flags(nr uint64, args []uint64, x86, narrow bool) (flags int, ok bool) {
	open, creat, openat := uint64(open64), uint64(creat64), uint64(unix.SYS_OPENAT)
	if narrow {
		open, creat, openat = open32, creat32, openat32
	}
	if u.PathAt = args[1]; nr == open || nr == creat {
		u.PathAt = args[0]
	}
	switch {
	case nr == openat, nr == unix.SYS_OPEN_BY_HANDLE_AT && !narrow:
		return int(int32(args[2])), true
	case nr == unix.SYS_OPENAT2:
		return u.word(args[2])
	case nr == open && x86:
		return int(int32(args[1])), true
	}
	return unix.O_WRONLY, nr == creat && x86
}

// word reads four bytes of the thread's memory.
func (u *Use) word(at uint64) (int, bool) {
	var b [4]byte
	n := sys.ReadMemory(u.TID, at, b[:])
	return int(int32(binary.NativeEndian.Uint32(b[:]))), n == len(b)
}
