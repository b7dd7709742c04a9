package port

import (
	"context"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"os/exec"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/testkit"
	"ssi/lvs/table"
)

func ownAddr() netip.Addr { return netip.MustParseAddr("192.0.2.1") }

// bare is a service without a cluster, in a network that has ownAddr and one more address.
func bare(t *testing.T) *Service {
	t.Helper()
	testkit.Must(t, exec.CommandContext(t.Context(), "sh", "-ec", "ip link set lo up; ip address add 192.0.2.1/32 dev lo; ip address add 192.0.2.9/32 dev lo").Run())
	return &Service{c: Config{Log: slog.New(slog.DiscardHandler)}, troubles: map[string]string{}, noted: make(chan struct{}, 1)}
}

func listen(t *testing.T, network, address string) (c io.Closer) {
	t.Helper()
	var err error
	if strings.HasPrefix(network, "tcp") {
		c, err = net.Listen(network, address)
	} else {
		c, err = net.ListenPacket(network, address)
	}
	testkit.Must(t, err)
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// follow opens and closes sockets, and wants each change reported. The watcher runs by on.
func follow(t *testing.T, s *Service, p table.Proto, on func(func())) (wrong string) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	found := make(chan listeners, 100)
	type bound map[uint16]netip.Addr
	expect := func(want bound) {
		t.Helper()
		same := func(l listener, addr netip.Addr) bool { return l.bound == addr }
		for got := listeners(nil); !maps.EqualFunc(got, want, same); t.Log(got) {
			got = testkit.Receive(t, "the listeners", found)
		}
	}
	name := p.String()
	early := listen(t, name+"4", ":1")
	wg.Go(func() { on(func() { s.watch(ctx, p, ownAddr(), func(l listeners) { found <- l }) }) })
	expect(bound{1: {}})
	listen(t, name, "127.0.0.1:2")
	listen(t, name, "[::1]:3")
	listen(t, name+"6", ":4")
	both := listen(t, name, ":5")
	listen(t, name, "192.0.2.9:6")
	own := listen(t, name, "192.0.2.1:6")
	expect(bound{1: {}, 5: {}, 6: ownAddr()})
	testkit.Must(t, early.Close())
	testkit.Must(t, own.Close())
	other := netip.MustParseAddr("192.0.2.9")
	expect(bound{5: {}, 6: other})
	for range 20 {
		testkit.Must(t, both.Close())
		expect(bound{6: other})
		both = listen(t, name, ":5")
		expect(bound{5: {}, 6: other})
		if s.Status().Wrong != "" {
			break // it is slow
		}
	}
	return s.Status().Wrong
}

func TestWatch(t *testing.T) {
	if !testkit.OwnNetwork(t) {
		return
	}
	s := bare(t)
	if _, err := tracepoint("syscalls/sys_exit_bind"); err != nil {
		t.Skipf("skipped: the kernel has no tracepoints: %v", err)
	}
	for _, p := range []table.Proto{table.TCP, table.UDP} {
		if wrong := follow(t, s, p, func(f func()) { f() }); wrong != "" {
			t.Error(wrong)
		}
	}
}

// The kernel refuses a watcher without capabilities its events.
func TestWatchWithoutEvents(t *testing.T) {
	if !testkit.OwnNetwork(t) {
		return
	}
	wrong := follow(t, bare(t), table.TCP, func(f func()) {
		if err := sys.OnThread(func() error {
			defer f()
			return unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &new([2]unix.CapUserData)[0])
		}); err != nil {
			t.Error(err)
		}
	})
	if !strings.Contains(wrong, "listeners every 500ms") {
		t.Errorf("the status is %q", wrong)
	}
}

func TestCheck(t *testing.T) {
	if !testkit.OwnNetwork(t) {
		return
	}
	s := bare(t)
	bad := netip.AddrPortFrom(ownAddr(), 2)
	s.checked = []netip.AddrPort{netip.AddrPortFrom(ownAddr(), 1), bad}
	listen(t, "tcp", ":1")
	var checks task
	checks.need(t.Context(), true, s.check)
	defer checks.stop()
	for _, want := range []map[netip.AddrPort]bool{{bad: true}, {}} {
		testkit.Receive(t, "a change", s.noted)
		s.mu.Lock()
		if !maps.Equal(s.failing, want) {
			t.Errorf("failing are %v, want %v", s.failing, want)
		}
		s.mu.Unlock()
		if len(want) > 0 {
			listen(t, "tcp", ":2")
		}
	}
}
