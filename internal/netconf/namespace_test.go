package netconf

import (
	"runtime"
	"testing"

	"ssi/internal/testkit"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
)

// elsewhere is a second network namespace; do runs in it, and sockets that it
// opens stay there.
type elsewhere struct {
	ns   netns.NsHandle
	jobs chan func()
}

func newElsewhere(t *testing.T) *elsewhere {
	t.Helper()
	e := &elsewhere{jobs: make(chan func())}
	ready := make(chan error)
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread() // never unlocked: the thread ends with the goroutine
		ns, err := netns.New()
		e.ns = ns
		ready <- err
		for job := range e.jobs {
			job()
		}
	}()
	testkit.Must(t, <-ready)
	t.Cleanup(func() { close(e.jobs); <-done; e.ns.Close() })
	return e
}

func (e *elsewhere) do(f func()) {
	done := make(chan struct{})
	e.jobs <- func() { defer close(done); f() }
	<-done
}

// cable makes a pair of interfaces; the second one, up, is elsewhere if e is
// not nil.
func cable(t *testing.T, near, far string, e *elsewhere) {
	t.Helper()
	attrs := netlink.NewLinkAttrs()
	attrs.Name = near
	testkit.Must(t, netlink.LinkAdd(&netlink.Veth{LinkAttrs: attrs, PeerName: far}))
	l, err := netlink.LinkByName(far)
	testkit.Must(t, err)
	if e == nil {
		testkit.Must(t, netlink.LinkSetUp(l))
		return
	}
	testkit.Must(t, netlink.LinkSetNsFd(l, int(e.ns)))
	e.do(func() {
		l, err := netlink.LinkByName(far)
		testkit.Must(t, err)
		testkit.Must(t, netlink.LinkSetUp(l))
	})
}
