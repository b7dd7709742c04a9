package bound

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cluster/iod"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/internal/special"
	"ssi/internal/sys"
	"ssi/ipc/relay"
)

// idleTime is long enough for a thread to go on from its permission to the proxy, which waits while it has not.
const idleTime = 2 * time.Second

var errClosed = errors.New("the proxy is closed")

// proxy stands for a socket of another node.
type proxy struct {
	sockets *sockets
	home    atomic.Uint32 // the node where it was last found
	call    relay.Call    // by which it was made

	mu       sync.Mutex
	closed   bool
	link     *relay.Link // of datagrams
	listener *os.File
	fd       int // of that
	as       sys.Identity
	expected []expected
}

// expected is a thread that is about to connect.
type expected struct {
	link  *relay.Link // nil: it is not made yet
	who   sys.Identity
	tid   int
	call  string // in which it is
	since time.Time
}

// serves reports whether it is ready for a caller as it is.
func (p *proxy) serves(c caller) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return c.kind == unix.SOCK_DGRAM && p.link != nil && !p.link.Ending()
}

// expect takes the link unless it fails.
func (p *proxy) expect(link *relay.Link, who sys.Identity, tid int) (err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.link != nil && p.link.Ending() {
		p.close()
	}
	switch {
	case p.closed:
		return errClosed
	case p.link != nil: // another sender was first
		link.Close()
		return nil
	case p.listener == nil && p.atHome(): // since the caller has asked
		if p.close(); link != nil {
			link.Close()
		}
		return nil
	case p.listener == nil:
		if err = p.open(link); err != nil {
			p.close()
		}
	}
	if err != nil || p.link != nil {
		return err
	}
	if link != nil && (link.Peer.PID != p.as.PID || link.Peer.UID != p.as.UID || link.Peer.GID != p.as.GID) {
		if err := relay.ListenAsSurrogate(link.Peer, p.fd, unix.SOMAXCONN); err != nil {
			return err
		}
		p.as = link.Peer
	}
	p.accept() // so what is left for this thread is of a call that has failed
	p.forget(func(e expected) bool { return e.tid == tid })
	p.expected = append(p.expected, expected{link, who, tid, special.Doing(tid), time.Now()})
	return nil
}

func (p *proxy) atHome() bool {
	_, here := boundHere(string(p.call.Address))
	return here
}

// open binds the socket, and starts its goroutine.
func (p *proxy) open(link *relay.Link) error {
	name := path.Base(p.call.Name)
	if p.as = relay.Nobody(); link != nil {
		name, p.as = link.PeerName, link.Peer
	}
	fd, err := unix.Socket(unix.AF_UNIX, p.call.Type|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	if p.call.Type == unix.SOCK_DGRAM { // before it can be found
		err = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PASSCRED, 1)
	}
	if err = cmp.Or(err, special.File(p.call.Address).Bind(fd, name)); err == nil && p.call.Type != unix.SOCK_DGRAM {
		err = relay.ListenAsSurrogate(p.as, fd, unix.SOMAXCONN)
	}
	if err != nil {
		_ = unix.Close(fd)
		return fmt.Errorf("a proxy for %s: %w", name, err)
	}
	if p.call.Type != unix.SOCK_DGRAM {
		p.listener, p.fd = os.NewFile(uintptr(fd), name), fd
		p.sockets.wg.Go(p.listen)
		return nil
	}
	if err := link.Join(relay.End{FD: fd}); err != nil {
		return err
	}
	p.follow(link)
	return nil
}

// follow makes it a proxy for datagrams, which is closed when their link ends.
func (p *proxy) follow(link *relay.Link) {
	p.link = link
	p.sockets.wg.Go(func() {
		select {
		case <-link.Done():
		case <-p.sockets.ctx.Done():
		}
		p.mu.Lock()
		defer p.mu.Unlock()
		p.close()
	})
}

// listen accepts until nobody is expected any more.
func (p *proxy) listen() {
	ctx := p.sockets.ctx
	defer context.AfterFunc(ctx, func() { _ = p.listener.SetDeadline(time.Now()) })()
	defer func() { _ = p.listener.Close() }()
	raw, _ := p.listener.SyscallConn() // it is open
	over := func() bool { return ctx.Err() != nil || p.closed }
	for open := true; open; {
		_ = p.listener.SetDeadline(time.Now().Add(idleTime))
		used := false
		_ = raw.Read(func(uintptr) bool { // until the deadline
			p.mu.Lock()
			defer p.mu.Unlock()
			used = p.accept() || used
			return over()
		})
		p.mu.Lock()
		p.forget(func(e expected) bool {
			return over() || time.Since(e.since) > idleTime && special.Doing(e.tid) != e.call
		})
		if open = !over() && (p.accept() || used || len(p.expected) > 0); !open {
			p.close()
		}
		p.mu.Unlock()
	}
}

// accept joins the connections that have come, and reports whether there were any.
func (p *proxy) accept() (some bool) {
	for ; ; some = true {
		fd, _, err := unix.Accept4(p.fd, unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC)
		if err != nil {
			return some
		}
		who, _ := relay.PeerOf(fd)
		var link *relay.Link
		if i := slices.IndexFunc(p.expected, func(e expected) bool {
			return e.who.PID == who.PID && e.who.EUID == who.EUID && e.who.EGID == who.EGID
		}); i >= 0 {
			link, who = p.expected[i].link, p.expected[i].who
			p.expected = slices.Delete(p.expected, i, i+1)
		}
		if link != nil {
			_ = link.Join(relay.End{FD: fd}) // else the program sees a peer that has closed
		} else {
			p.sockets.wg.Go(func() { p.connectLate(fd, who) })
		}
	}
}

// connectLate makes the far connection for one that has been made here, to which an error is the end of the file.
func (p *proxy) connectLate(fd int, who sys.Identity) {
	call := p.call
	call.Who = who
	ctx, cancel := p.sockets.host.WithTimeout(iod.ThroughOutages(p.sockets.ctx), time.Minute)
	defer cancel()
	for range retry.Until(ctx, time.Millisecond, 100*time.Millisecond) {
		link, _, err := p.sockets.dial(ctx, id.Node(p.home.Load()), call)
		if link != nil {
			_ = link.Join(relay.End{FD: fd})
			return
		} else if !errors.Is(err, unix.EAGAIN) {
			break
		}
	}
	_ = unix.Close(fd)
}

func (p *proxy) forget(over func(expected) bool) {
	p.expected = slices.DeleteFunc(p.expected, func(e expected) bool {
		is := over(e)
		if is && e.link != nil {
			e.link.Close()
		}
		return is
	})
}

// close takes it out of the table; a listener ends by itself. It is called with mu, and may be called again.
func (p *proxy) close() {
	if p.closed {
		return
	}
	if p.closed = true; p.listener != nil {
		_ = p.listener.SetDeadline(time.Now()) // which wakes its goroutine
	}
	s := p.sockets
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.proxies, special.File(p.call.Address))
	s.shares.Remove(p.call.Who.UID)
	s.wg.Done()
}
