package image

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/inspect"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// subject is a process that answers each line of its input with "ok", and that a test saves and restores.
type subject struct {
	*testing.T
	pid       int
	streams   [3]int // its ends
	ask       *os.File
	answers   *bufio.Reader
	told      int32              // the descriptor of answers
	inspector *inspect.Inspector // may be nil
}

func compile(t *testing.T, name string, flags ...string) string {
	needAMD64(t)
	testkit.NeedRoot(t, "it restores a process")
	program := testkit.Dir(t) + "/" + name
	args := append([]string{"-w", "-O1", "-pthread", "-o", program, "testdata/" + name + ".c"}, flags...)
	if out, err := exec.Command(testkit.Program(t, "gcc"), args...).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return program
}

// newSubject returns one without a process.
func newSubject(t *testing.T) *subject {
	in, ask, err1 := os.Pipe()
	told, out, err2 := os.Pipe()
	testkit.Must(t, errors.Join(err1, err2))
	s := &subject{T: t, ask: ask, answers: bufio.NewReader(told), told: int32(told.Fd()),
		streams: [3]int{int(in.Fd()), int(out.Fd()), int(out.Fd())}}
	t.Cleanup(func() {
		s.end()
		_ = errors.Join(in.Close(), ask.Close(), told.Close(), out.Close())
	})
	return s
}

func startSubject(t *testing.T, argv ...string) *subject {
	s := newSubject(t)
	testkit.Must(t, unix.CloseRange(3, ^uint(0), unix.CLOSE_RANGE_CLOEXEC)) // the test may have inherited some
	pid, pidfd, err := sys.Start(&sys.Program{File: argv[0], Argv: argv, Env: os.Environ(), Files: s.streams[:]})
	testkit.Must(t, errors.Join(err, unix.Close(pidfd)))
	s.pid = pid
	s.do("")
	return s
}

func (s *subject) end() {
	if s.pid != 0 {
		_ = unix.Kill(s.pid, unix.SIGKILL)
		_, _ = unix.Wait4(s.pid, nil, 0, nil)
		s.pid = 0
	}
}

// do sends a line. The test fails unless the answer is "ok".
func (s *subject) do(line string) {
	s.Helper()
	pidfd, err := unix.PidfdOpen(s.pid, 0)
	testkit.Must(s.T, err)
	defer func() { _ = unix.Close(pidfd) }()
	fmt.Fprintln(s.ask, line)
	for ready := []unix.PollFd{{Fd: int32(pidfd), Events: unix.POLLIN}, {Fd: s.told, Events: unix.POLLIN}}; ready[1].Revents == 0; {
		if _, _ = unix.Poll(ready, -1); ready[0].Revents != 0 && ready[1].Revents == 0 {
			var status unix.WaitStatus
			_, _ = unix.Wait4(s.pid, &status, 0, nil)
			s.pid = 0
			s.Fatalf("the process ended with wait status %#x", status)
		}
	}
	if got, err := s.answers.ReadString('\n'); got == "skip\n" {
		s.Skip("skipped: this machine lacks the feature")
	} else if got != "ok\n" {
		s.Fatalf("the process says %q, %v", got, err)
	}
}

// save returns an image of the process, which continues.
func (s *subject) save() ([]byte, error) {
	own, err := proc.PrivilegesOf(os.Getpid())
	testkit.Must(s.T, err)
	v := plainHost(s.T).Survey(s.pid, s.inspector)
	defer v.Close()
	var image bytes.Buffer
	err = sys.OnThread(func() error {
		p, err := Seize(s.Context(), s.pid, nil)
		if err != nil {
			return err
		}
		snapshot, err := Take(p, v, own.Filters, Leaving{})
		if err == nil {
			defer snapshot.Close()
			err = snapshot.Save(&image)
		}
		return errors.Join(err, p.Release())
	})
	return image.Bytes(), err
}

// restart replaces the process with that of an image, whose description change may edit.
func (s *subject) restart(image []byte, change func(*Process)) error {
	s.end()
	in, err := ReadHead(bytes.NewReader(image))
	testkit.Must(s.T, err)
	if change != nil {
		change(in.Process)
	}
	if err = Restart(s.Context(), in, s.streams, nil); err == nil {
		s.pid = in.Process.PID()
	}
	return err
}

// move saves and restarts the process, and returns the version of the image.
func (s *subject) move(change func(*Process)) byte {
	s.Helper()
	image, err := s.save()
	testkit.Must(s.T, err)
	testkit.Must(s.T, s.restart(image, change))
	s.do("")
	return image[len(magic)]
}

func wantRefusal(t *testing.T, err error, reason string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), reason) {
		t.Errorf("got %v, want a refusal with %q", err, reason)
	}
}
