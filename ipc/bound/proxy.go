package bound

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path"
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
	record   *relay.Record // of the listener
}

func (p *proxy) file() special.File { return special.File(p.call.Address) }

// serves reports whether it is ready for a caller as it is.
func (p *proxy) serves(c caller) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return c.kind == unix.SOCK_DGRAM && p.link != nil && !p.link.Ending()
}

// expect makes the proxy ready for a thread, and reports whether that is going to use the link. If so, a datagram
// proxy has taken the link.
func (p *proxy) expect(link *relay.Link, tid int) (used bool, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.link != nil && p.link.Ending() {
		p.close()
	}
	switch {
	case p.closed:
		return false, errClosed
	case p.link != nil: // another sender was first
		return false, nil
	case p.listener == nil && p.atHome(): // since the caller has asked
		p.close()
		return false, nil
	case p.listener == nil:
		if err = p.open(link); err != nil {
			p.close()
		}
	}
	if err != nil || p.link != nil {
		return err == nil, err
	}
	if link != nil && (link.Peer.PID != p.as.PID || link.Peer.UID != p.as.UID || link.Peer.GID != p.as.GID) {
		if err := relay.ListenAsSurrogate(link.Peer, p.fd, unix.SOMAXCONN); err != nil {
			return false, err
		}
		p.as = link.Peer
	}
	p.accept() // so what is left for this thread is of a call that has failed
	p.sockets.attempts.abandon(p.file(), func(a *attempt) bool {
		return !a.busy && a.TID == tid && (a.link != nil || !a.dialed())
	})
	return true, nil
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
	if err = cmp.Or(err, p.file().Bind(fd, name)); err == nil && p.call.Type != unix.SOCK_DGRAM {
		note := p.call
		note.From = id.Node(p.home.Load())
		p.record = p.sockets.relay.NewRecord(kind)
		err = errors.Join(relay.ListenAsSurrogate(p.as, fd, unix.SOMAXCONN), p.record.Store(note, fd))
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
		if open = !over() && (p.accept() || used || p.sockets.attempts.pending(p.file())); !open {
			p.close()
		}
		p.mu.Unlock()
	}
}

// accept joins the connections that have come, and reports whether there were any.
// It is called with mu.
func (p *proxy) accept() (some bool) {
	for ; p.listener != nil && !p.closed; some = true {
		accepted, err := p.sockets.relay.Accept(p.fd, p.call)
		if err != nil {
			break
		}
		p.sockets.join(p.file(), accepted)
	}
	return some
}

// join relays a connection that a proxy has accepted. After an error, the program sees a peer that has closed.
func (s *sockets) join(file special.File, accepted *relay.Setup) {
	accepted.Call.Who, _ = relay.PeerOf(accepted.End())
	dialer := accepted
	if accepted.Node == 0 { // else the previous daemon has found no attempt
		if a := s.attempts.take(file, accepted.Call.Who); a != nil && a.link != nil {
			_ = accepted.Join(a.link, relay.End{})
			return
		} else if a != nil {
			dialer = a.setup
		}
	}
	s.wg.Go(func() { s.connectLate(accepted, dialer) })
}

// connectLate dials the link of a connection that has already been accepted. The two Setups may be the same.
func (s *sockets) connectLate(accepted, dialer *relay.Setup) {
	ctx, cancel := s.host.WithTimeout(iod.ThroughOutages(s.ctx), time.Minute)
	defer cancel()
	for range retry.Until(ctx, time.Millisecond, 100*time.Millisecond) {
		link, _, err := s.dial(ctx, dialer.Node, dialer.Call, dialer.Dial)
		if link != nil {
			_ = accepted.Join(link, relay.End{})
			return
		} else if !errors.Is(err, unix.EAGAIN) {
			break
		}
	}
	if s.ctx.Err() == nil { // else the next daemon continues
		dialer.Close()
		accepted.Close()
	}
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
	if s.ctx.Err() == nil { // else the next daemon takes over
		p.record.Drop()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.proxies, p.file())
	s.shares.Remove(p.call.Who.UID)
	s.wg.Done()
}
