package proc

import (
	"os"
	"os/exec"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
)

// TestNotes: the format is that of released versions, whose notes are read after an update.
func TestNotes(t *testing.T) {
	n := Notes{Dir: t.TempDir()}
	put := func(pid int, text string) {
		fd, err := unix.PidfdOpen(pid, 0)
		testkit.Must(t, err)
		defer func() { _ = unix.Close(fd) }()
		testkit.Must(t, n.Put(int32(pid), fd, text))
		testkit.Must(t, Notes{}.Put(int32(pid), fd, text))
	}
	dead := exec.Command("true")
	testkit.Must(t, dead.Start())
	put(dead.Process.Pid, "")
	testkit.Must(t, dead.Wait())
	for _, text := range []string{"", "7"} {
		put(os.Getpid(), text)
		testkit.Must(t, os.Symlink("7 0", n.path(1))) // of a process that had this PID before
		got := 0
		testkit.Must(t, n.Each(func(pid int32, pidfd *os.File, s string) {
			got++
			if int(pid) != os.Getpid() || s != text || pidfd.Close() != nil {
				t.Errorf("process %d: %q", pid, s)
			}
		}))
		if left, err := os.ReadDir(n.Dir); err != nil || got != 1 || len(left) != 1 {
			t.Errorf("%d processes, %v left, %v", got, left, err)
		}
	}
	n.Drop(int32(os.Getpid()))
	if left, err := os.ReadDir(n.Dir); err != nil || len(left) != 0 {
		t.Errorf("%v left, %v", left, err)
	}
}
