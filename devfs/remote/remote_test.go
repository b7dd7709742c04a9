package remote

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
)

func FuzzHello(f *testing.F) {
	open := encode(&Open{Path: "sda", Caller: &Caller{Groups: []uint32{1}}})
	head := []byte{23: byte(len(open)), 24: byte(opHello), headLen - 1: 0}
	f.Add(append(head, open...))
	f.Fuzz(func(t *testing.T, b []byte) {
		if h, err := readHead(bytes.NewReader(b)); err == nil && (h.Len > MaxDisk || h.Op == opRead && h.Size > MaxDisk) {
			t.Errorf("%+v is taken", h)
		}
		_ = readHello(bytes.NewReader(b), &Open{})
	})
}

// pipeSession has a fifo as its device; each call of the result is a new life of the role.
func pipeSession(t *testing.T) (life func() *session, fd int) {
	path := filepath.Join(t.TempDir(), "fifo")
	testkit.Must(t, unix.Mkfifo(path, 0o600))
	fd, err := unix.Open(path, unix.O_RDWR|unix.O_NONBLOCK, 0)
	testkit.Must(t, err)
	file, err := newJournalFile()
	testkit.Must(t, err)
	t.Cleanup(func() { _, _ = unix.Close(fd), file.Close() })
	return func() *session {
		x := NewServer(Config{}).newSession()
		x.fd.Store(int32(fd))
		x.notes, err = openJournal(file)
		testkit.Must(t, err)
		return x
	}, fd
}

// A request that comes again gets the answer that it had, also from the next life and after many others.
func TestNothingIsDoneTwice(t *testing.T) {
	life, _ := pipeSession(t)
	do := func(x *session, h head, data string, want int64, answer string) {
		t.Helper()
		if ret, got := x.do(t.Context(), h, []byte(data)); ret != want || string(got) != answer {
			t.Fatalf("%+v: %d, %q; want %d, %q", h, ret, got, want, answer)
		}
	}
	x := life()
	for _, x := range []*session{x, x, life()} {
		do(x, head{ID: 1, Op: opWrite, Flags: flagWait}, "abc", 3, "")
		do(x, head{ID: 2, Op: opRead}, "..", 2, "ab")
	}
	x = life()
	do(x, head{ID: 3, Op: opRead}, "..", 1, "c")
	for id := range uint64(maxCalls) {
		do(x, head{ID: 4 + id, Op: opRead}, "..", again, "")
	}
	do(life(), head{ID: 3, Op: opRead}, "..", 1, "c")

	// What the driver had when the role was killed may have been done.
	x.notes.take(100).set(unknown)
	do(life(), head{ID: 100, Op: opWrite}, "abc", -int64(unix.EIO), "")
	do(life(), head{ID: 101, Op: opRead}, "..", again, "")
}

// The node that has a device goes by its own table, whatever the other one says.
func TestUnknownIoctl(t *testing.T) {
	life, _ := pipeSession(t)
	x := life()
	x.state.Opened = &Opened{Class: "terminal"}
	for _, c := range []*Control{{Command: unix.TIOCSTI, Input: []byte{1}}, {Command: unix.TIOCSETD, Value: 1 << 20},
		{Command: unix.TIOCINQ, Input: []byte{1}}} {
		c.Caller = &Caller{}
		if ret, _ := x.do(t.Context(), head{ID: 1, Op: opControl}, encode(c)); ret != -int64(unix.ENOTTY) {
			t.Errorf("%v: %d", c, ret)
		}
	}
}

func TestOnlyBelowDev(t *testing.T) {
	dev := t.TempDir()
	testkit.Must(t, os.Symlink("/", filepath.Join(dev, "out")))
	s := NewServer(Config{Dev: dev})
	for _, name := range []string{"..", "/etc", "", "out", "out/etc"} {
		if _, err := s.beneath(name, unix.O_PATH); !errors.Is(err, unix.ENOENT) && !errors.Is(err, unix.ELOOP) {
			t.Errorf("%q: %v", name, err)
		}
	}
	if l, _ := s.list(t.Context(), &ListRequest{Dir: ".", Only: ".."}); len(l.Entries) != 0 {
		t.Errorf("the parent is shown: %v", l)
	}
}
