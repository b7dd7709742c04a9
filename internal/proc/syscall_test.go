package proc

import (
	"errors"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"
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
