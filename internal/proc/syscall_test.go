package proc

import (
	"errors"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
)

func TestParseSyscall(t *testing.T) {
	const call = "202 0x1 0x2 0x3 0x4 0x5 0xffffffffffffffff 0x7ffc 0x4010"
	none := Syscall{Nr: NoSyscall}
	for line, want := range map[string]Syscall{
		call + "\n":          {Nr: 202, Args: [6]uint64{1, 2, 3, 4, 5, 1<<64 - 1}, SP: 0x7ffc, PC: 0x4010},
		"-1 0x7ffc 0x4010\n": {Nr: NoSyscall, SP: 0x7ffc, PC: 0x4010},
		"running\n":          {Nr: NoSyscall, Running: true},
		"":                   none,
		"202 0x1 0x2":        none,
		call + " 0x0":        none,
		call + "z":           none,
		"z" + call:           none,
	} {
		if got := ParseSyscall([]byte(line)); got != want {
			t.Errorf("%q: got %+v, want %+v", line, got, want)
		}
	}
	line := []byte(call)
	if n := testing.AllocsPerRun(10, func() { ParseSyscall(line) }); n != 0 {
		t.Errorf("%v allocations, want 0", n)
	}
}

func TestSyscallInOpenMount(t *testing.T) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	dir, err := unix.Open("/proc", unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	testkit.Must(t, err)
	defer func() { _ = unix.Close(dir) }()
	buf := make([]byte, 256)
	line, err := SyscallLineAt(dir, unix.Gettid(), buf)
	if err != nil || ParseSyscall(line).Nr != unix.SYS_READ || line[len(line)-1] == '\n' {
		t.Errorf("SyscallLineAt: got %q, %v; want read(2) without a newline", line, err)
	}
	fd, err := OpenSyscall(dir, unix.Gettid())
	testkit.Must(t, err)
	defer func() { _ = unix.Close(fd) }()
	n, err := unix.Pread(fd, buf, 0)
	testkit.Must(t, err)
	if ParseSyscall(buf[:n]).Nr != unix.SYS_PREAD64 {
		t.Errorf("OpenSyscall: got %q, want pread(2)", buf[:n])
	}
}

func TestReadSyscall(t *testing.T) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if got, err := ReadSyscall(unix.Gettid()); err != nil || got.Nr != unix.SYS_READ {
		t.Errorf("the reading thread: got %+v, %v; want read(2)", got, err)
	}
	if got, err := ReadSyscall(0); !errors.Is(err, unix.ENOENT) || got.Nr != NoSyscall {
		t.Errorf("a missing thread: got %+v, %v", got, err)
	}
}
