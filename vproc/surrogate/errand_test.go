//go:build amd64

package surrogate

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/internal/testkit"
)

func newSocket(t *testing.T) int {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	testkit.Must(t, err)
	t.Cleanup(func() { unix.Close(fd) })
	return fd
}

// Both ends of a connection see the surrogate as their peer, also while it is stopped and continued. It keeps no
// descriptor of a call, and stops only a few times for each.
func TestErrands(t *testing.T) {
	pid, _ := begin(t)
	p, listener, name := hold(t, pid), newSocket(t), fmt.Sprint("errand", pid)
	address := append(binary.NativeEndian.AppendUint16(nil, unix.AF_UNIX), "\x00"+name...)
	fds := func() []int { all, _ := proc.Numbers(fmt.Sprintf("/proc/%d/fd", pid)); return all }
	before, done := fds(), 0
	count := func() { done++ }
	if err := p.Connect([]int{newSocket(t)}, address, count); !errors.Is(err, unix.ECONNREFUSED) || done != 0 {
		t.Fatalf("without a listener: %v, and %d successes", err, done)
	}
	testkit.Must(t, unix.Bind(listener, &unix.SockaddrUnix{Name: "@" + name}))
	testkit.Must(t, p.Listen(listener, 1, count))
	connect := func() {
		client := newSocket(t)
		testkit.Must(t, p.Connect([]int{client}, address, count))
		server, _, err := unix.Accept(listener)
		testkit.Must(t, err)
		defer unix.Close(server)
		for _, fd := range []int{client, server} {
			if peer, err := unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED); err != nil || int(peer.Pid) != pid {
				t.Fatalf("the peer is %v (%v); want process %d", peer, err, pid)
			}
		}
	}
	const rounds, maxStops = 100, 6
	switches := statusNumber(pid, "voluntary_ctxt_switches")
	for range rounds {
		connect()
	}
	if n := statusNumber(pid, "voluntary_ctxt_switches") - switches; n > rounds*maxStops {
		t.Errorf("the surrogate has waited %d times for %d connections", n, rounds)
	}
	for i := range rounds {
		sent := make(chan error)
		go func() { sent <- unix.Kill(pid, []unix.Signal{unix.SIGSTOP, unix.SIGCONT}[i%2]) }()
		connect()
		testkit.Must(t, <-sent)
	}
	if after := fds(); len(after) != len(before)+1 || done != 1+2*rounds {
		t.Errorf("descriptors %v became %v; %d successes", before, after, done)
	}
	if p.Release(); !slices.Equal(before, fds()) {
		t.Errorf("descriptors %v became %v after the release", before, fds())
	}
}

// If the surrogate cannot receive a descriptor, nothing keeps that open, and the next call works.
func TestErrandNotReceived(t *testing.T) {
	pid, _ := begin(t)
	p, listener := hold(t, pid), newSocket(t)
	testkit.Must(t, unix.Bind(listener, &unix.SockaddrUnix{Name: fmt.Sprint("@unreceived", pid)}))
	testkit.Must(t, p.Listen(listener, 1, func() {}))
	testkit.Must(t, p.do(func(t *tracee) error {
		_, err := t.call(unix.SYS_SHUTDOWN, t.channel.theirs, unix.SHUT_RD)
		return err
	}))
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	testkit.Must(t, err)
	defer unix.Close(ends[0])
	if p.Listen(ends[1], 1, func() { t.Error("it reports success") }) == nil {
		t.Error("no error")
	}
	unix.Close(ends[1])
	testkit.Eventually(t, "the socket is closed", func() bool { return sys.Events(ends[0], 0)&unix.POLLHUP != 0 })
	testkit.Must(t, p.Listen(listener, 1, func() {}))
}
