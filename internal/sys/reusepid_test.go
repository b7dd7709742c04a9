package sys

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
)

// The kernel frees a PID only after it has dropped the process's entries in /proc. Many entries widen that interval.
func TestStartWithPIDThatIsBeingFreed(t *testing.T) {
	testkit.NeedRoot(t, "it chooses a PID")
	const descriptors = 400
	for range 30 {
		c := exec.Command("sleep", "60")
		c.ExtraFiles = slices.Repeat([]*os.File{os.Stdin}, descriptors)
		testkit.Must(t, c.Start())
		pid := c.Process.Pid
		for fd := range descriptors {
			for _, dir := range []string{"fd", "fdinfo"} {
				_, _ = os.Lstat(fmt.Sprintf("/proc/%d/%s/%d", pid, dir, fd))
				_, _ = os.Lstat(fmt.Sprintf("/proc/%d/task/%[1]d/%s/%d", pid, dir, fd))
			}
		}
		reaped := make(chan error, 1)
		go func() { reaped <- c.Wait() }()
		testkit.Must(t, c.Process.Kill())
		for unix.Kill(pid, 0) == nil {
			continue
		}
		if _, got, _ := (&Program{File: "/bin/true", Argv: []string{"true"}, PID: pid}).run(t); got != pid {
			t.Errorf("got PID %d, want %d", got, pid)
		}
		<-reaped
	}
}

func TestReusePID(t *testing.T) {
	const noTask = 1<<22 + 1 // above PID_MAX_LIMIT
	for _, c := range []struct {
		name         string
		pid          int
		first, final error
	}{
		{"being freed", noTask, unix.EEXIST, nil},
		{"in use", os.Getpid(), unix.EEXIST, unix.EEXIST},
		{"other error", noTask, unix.EPERM, unix.EPERM},
	} {
		next := c.first
		err := ReusePID(c.pid, func() (err error) {
			err, next = next, nil
			return err
		})
		if !errors.Is(err, c.final) {
			t.Errorf("%s: got %v, want %v", c.name, err, c.final)
		}
	}
	if err := ReusePID(noTask, func() error { return unix.EEXIST }); !errors.Is(err, unix.EEXIST) {
		t.Errorf("never freed: got %v, want EEXIST", err)
	}
}
