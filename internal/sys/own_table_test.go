package sys

import (
	"testing"

	"golang.org/x/sys/unix"
)

func TestKeepOnly(t *testing.T) {
	var pipe [2]int
	if err := unix.Pipe2(pipe[:], unix.O_CLOEXEC); err != nil {
		t.Fatal(err)
	}
	defer func() { _, _ = unix.Close(pipe[0]), unix.Close(pipe[1]) }()
	isOpen := func(fd int) bool { return unix.Fstat(fd, new(unix.Stat_t)) == nil }
	if err := OnThread(func() error {
		err := KeepOnly(pipe[0])
		if !isOpen(pipe[0]) || isOpen(pipe[1]) {
			t.Errorf("on the thread, the kept descriptor is open: %v; the other: %v", isOpen(pipe[0]), isOpen(pipe[1]))
		}
		return err
	}); err != nil || !isOpen(pipe[1]) {
		t.Errorf("error %v; the process has the other descriptor: %v", err, isOpen(pipe[1]))
	}
}
