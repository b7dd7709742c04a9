package proc

import (
	"bytes"
	"strconv"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// NoSyscall is the Syscall.Nr of a thread that is not blocked in a system call.
const NoSyscall = -1

// Syscall describes the system call in which a thread is blocked; see proc_pid_syscall(5). The value stays the same
// until the call returns.
type Syscall struct {
	Nr      int // in the thread's own ABI, or NoSyscall
	Args    [6]uint64
	SP, PC  uint64 // the stack pointer and the program counter
	Running bool   // the thread is runnable, so the kernel reports nothing else
}

// ReadSyscall returns the system call of a thread. After an error, such as the thread's exit, Nr is NoSyscall.
func ReadSyscall(tid int) (Syscall, error) {
	line, err := SyscallLine(tid)
	return ParseSyscall(line), err
}

// SyscallLine returns the content of /proc/TID/syscall without the newline.
func SyscallLine(tid int) ([]byte, error) {
	line, err := File(tid, "syscall")
	return bytes.TrimSpace(line), err
}

// SyscallLineAt is like SyscallLine, but reads into buf from the proc(5) mount that is open as dir.
func SyscallLineAt(dir, tid int, buf []byte) ([]byte, error) {
	line, err := sys.ReadProcess(dir, tid, "syscall", buf)
	return bytes.TrimSpace(line), err
}

// OpenSyscall opens TID/syscall in the proc(5) mount that is open as dir. Each read at offset 0 returns the current
// line, which is faster than opening the file again. The caller closes the descriptor.
func OpenSyscall(dir, tid int) (int, error) {
	return unix.Openat(dir, strconv.Itoa(tid)+"/syscall", unix.O_RDONLY|unix.O_CLOEXEC, 0)
}

// ParseSyscall parses the content of /proc/TID/syscall without allocating. If line is malformed, Nr is NoSyscall.
func ParseSyscall(line []byte) Syscall {
	none := Syscall{Nr: NoSyscall}
	field, rest, more := bytes.Cut(bytes.TrimSpace(line), []byte(" "))
	if !more {
		none.Running = string(field) == "running"
		return none
	}
	nr, err := strconv.Atoi(string(field))
	var words [8]uint64
	n := 0
	for ; err == nil && more && n < len(words); n++ {
		field, rest, more = bytes.Cut(rest, []byte(" "))
		words[n], err = strconv.ParseUint(string(field), 0, 64)
	}
	switch {
	case err != nil || more:
	case nr >= 0 && n == len(words):
		return Syscall{Nr: nr, Args: [6]uint64(words[:6]), SP: words[6], PC: words[7]}
	case nr < 0 && n == 2: // blocked outside a system call, for example in a page fault
		none.SP, none.PC = words[0], words[1]
	}
	return none
}
