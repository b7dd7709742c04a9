package spawn

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/testkit"
)

// A planned restart waits for the request that the daemon has read.
func TestRestartWaitsForRequest(t *testing.T) {
	path := filepath.Join(t.TempDir(), "sock")
	l, err := net.Listen("unix", path)
	testkit.Must(t, err)
	defer l.Close()
	c := NewClient(path)
	defer c.Close()
	spawned, restarted := make(chan error, 1), make(chan error, 1)
	go func() {
		_, _, err := c.Spawn(t.Context(), &proc.Spec{Argv: []string{"true"}, Dir: "/"}, []*os.File{os.Stdin})
		spawned <- err
	}()
	daemon, err := l.Accept()
	testkit.Must(t, err)
	_, err = daemon.Read(make([]byte, 4096))
	testkit.Must(t, err)

	probe, err := os.Open(path + lockSuffix)
	testkit.Must(t, err)
	defer probe.Close()
	if err := unix.Flock(int(probe.Fd()), unix.LOCK_EX|unix.LOCK_NB); !errors.Is(err, unix.EAGAIN) {
		t.Fatalf("lock during a request: %v, want EAGAIN", err)
	}
	go func() { restarted <- BetweenRequests(path, daemon.Close) }()
	_, err = daemon.Write(appendReply(nil, 0, &proc.Failure{Op: "exec", Errno: unix.ENOENT}))
	testkit.Must(t, errors.Join(err, <-restarted))
	if err := <-spawned; !errors.As(err, new(*proc.Failure)) {
		t.Errorf("the client got %v instead of the answer", err)
	}
}
