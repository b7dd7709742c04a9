package relay

import (
	"io"
	"log/slog"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/cluster/iod"
	"ssi/internal/keeper"
	"ssi/internal/sys"
	"ssi/internal/testkit"
	"ssi/internal/usock"
)

// storedLink returns a resumable link that does not run, and its end. It takes fd, a stream socket.
func storedLink(t *testing.T, fd int) (*Link, *file) {
	shelf, err := keeper.NewShelf()
	testkit.Must(t, err)
	r := &Relay{shelf: shelf, host: &iod.Host{Log: slog.New(slog.DiscardHandler)},
		inView: func(f func() error) error { return f() }}
	l := r.newLink(2, Call{Type: unix.SOCK_STREAM})
	l.resumable = true
	testkit.Must(t, l.take(End{FD: fd}))
	t.Cleanup(func() { l.Close(); l.finish() })
	return l, l.side.(*socket).file
}

// To close or poll an open file can wait for a FUSE server, which may be iod itself.
func TestPassedFileIsStoredAsPath(t *testing.T) {
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	testkit.Must(t, err)
	const flags, offset = unix.O_RDWR | unix.O_NONBLOCK, 7
	passed, err := unix.Open(t.TempDir()+"/file", flags|os.O_CREATE|unix.O_CLOEXEC, 0o600)
	testkit.Must(t, err)
	defer usock.CloseAll([]int{ends[0], passed})
	_, err = unix.Seek(passed, offset, io.SeekStart)
	testkit.Must(t, err)
	l, end := storedLink(t, ends[1])
	testkit.Must(t, unix.Sendmsg(ends[0], []byte{0}, unix.UnixRights(passed), nil, 0))
	for _, when := range []string{"from the socket", "from the journal"} {
		m, err := l.receive(end, localStreamLimit)
		testkit.Must(t, err)
		if got, _ := unix.FcntlInt(uintptr(l.peeked[0].fd), unix.F_GETFL, 0); got != unix.O_PATH {
			t.Errorf("the stored descriptor has the flags %#o", got)
		}
		files, err := l.describe(m.files)
		testkit.Must(t, err)
		if f := files[0]; f.Flags&(flags|unix.O_PATH) != flags || f.Offset != offset {
			t.Errorf("%s: %v", when, f)
		}
	}
}

func TestDataPrecedesReset(t *testing.T) {
	listener, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	testkit.Must(t, err)
	defer usock.CloseAll([]int{listener})
	testkit.Must(t, unix.Bind(listener, &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}))
	testkit.Must(t, unix.Listen(listener, 1))
	address, err := unix.Getsockname(listener)
	testkit.Must(t, err)
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	testkit.Must(t, err)
	testkit.Must(t, unix.Connect(fd, address))
	l, end := storedLink(t, fd)
	server, _, err := unix.Accept4(listener, unix.SOCK_CLOEXEC)
	testkit.Must(t, err)
	testkit.Must(t, unix.Send(server, []byte("reply"), 0))
	testkit.Must(t, unix.Close(server))
	testkit.Must(t, unix.Send(fd, []byte("late"), 0))
	testkit.Must(t, end.watch(func(fd int) error {
		if sys.Events(fd, 0)&unix.POLLERR == 0 {
			return unix.EAGAIN
		}
		return nil
	}))
	if m, err := l.receive(end, streamLimit); err != nil || string(m.data) != "reply" {
		t.Errorf("received %q, %v", m.data, err)
	}
}
