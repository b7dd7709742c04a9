package pid1

import (
	"errors"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
)

// TestStoreDoesNotPoll: events on a kept file do not wake PID 1, and the file stays non-blocking for its daemon.
func TestStoreDoesNotPoll(t *testing.T) {
	r, w, err := os.Pipe()
	testkit.Must(t, err)
	defer w.Close()
	s := &store{files: map[string]*os.File{}}
	defer s.close()
	s.put("pipe", r, 1)
	if err := s.files["pipe"].SetReadDeadline(time.Now()); !errors.Is(err, os.ErrNoDeadline) {
		t.Errorf("the runtime's poller has the file: %v", err)
	}
	_, err = w.WriteString("x")
	testkit.Must(t, err)
	var n int
	s.with("pipe", func(fd int) {
		n, _ = unix.Read(fd, make([]byte, 8))
		_, err = unix.Read(fd, make([]byte, 8))
	})
	if n != 1 || !errors.Is(err, unix.EAGAIN) {
		t.Errorf("read %d bytes, then %v", n, err)
	}
}
