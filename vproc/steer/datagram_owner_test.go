package steer

import (
	"fmt"
	"log/slog"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
	"ssi/internal/usock"
)

// An answer that cannot wait for its receiver is dropped, and later answers are still sent.
func TestAnswerCannotWait(t *testing.T) {
	pair := func(kind int) queue {
		ends, err := unix.Socketpair(unix.AF_UNIX, kind|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
		testkit.Must(t, err)
		t.Cleanup(func() { usock.CloseAll(ends[:]) })
		return ends
	}
	send := func(fd int, to string) error { return unix.Send(fd, addressed(to, []byte("x")), 0) }
	for _, queues := range []int{1, maxProxies} {
		channel, dir := pair(unix.SOCK_SEQPACKET), testkit.Dir(t)
		bound := func(name string) int {
			fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
			testkit.Must(t, err)
			t.Cleanup(func() { _ = unix.Close(fd) })
			testkit.Must(t, unix.Bind(fd, &unix.SockaddrUnix{Name: dir + name}))
			return fd
		}
		stalled := func(name string) string {
			// Several senders are needed if a send buffer is smaller than the receive queue.
			bound(name)
			for i, sent := 0, true; sent; i++ {
				fd := bound(fmt.Sprint(name, i))
				for sent = false; unix.Sendto(fd, nil, 0, &unix.SockaddrUnix{Name: dir + name}) == nil; {
					sent = true
				}
			}
			return dir + name
		}
		s := New(Config{Log: slog.New(slog.DiscardHandler)})
		e, err := s.newEnd(&StoredEnd{})
		testkit.Must(t, err)
		l := &leftSocket{channelEnd: e, s: s, socket: bound("/own"), channel: channel[0], waiting: map[string]queue{}}
		testkit.Must(t, l.mapHandshake(e))
		t.Cleanup(func() { l.drop(); unmap(&l.mem) })

		slow, ready, full := stalled("/slow"), bound("/ready"), pair(unix.SOCK_DGRAM)
		for err == nil {
			err = send(full[1], slow)
		}
		l.waiting[slow] = full
		for i := 1; i < queues; i++ {
			alias := fmt.Sprint(dir, "/alias", i)
			testkit.Must(t, unix.Symlink(slow, alias))
			l.waiting[alias] = full
		}
		if queues == maxProxies {
			slow = stalled("/extra")
		}
		testkit.Must(t, send(channel[1], slow))
		testkit.Must(t, send(channel[1], dir+"/ready"))
		testkit.Must(t, unix.Shutdown(channel[1], unix.SHUT_WR))
		room := make([]byte, maxMessage)
		l.pass(room)
		if got := peekMessage(ready, room); string(got) != "x" || len(l.waiting) != queues {
			t.Errorf("got %q and %d queues, want x and %d", got, len(l.waiting), queues)
		}
	}
}
