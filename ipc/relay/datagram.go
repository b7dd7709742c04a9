package relay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/internal/usock"
	"ssi/ipc/relay/journal"
	"ssi/ipc/relay/relaypb"
)

// A socket of datagrams has a proxy on the node that has dialed it, to which all there send. On its own node each of
// these senders that has a name has a socket that stands for it, so that replies find their way back.

const (
	maxSenders = journal.MaxSenders
	// lookTime is how often it is looked whether the far socket is still open: the kernel does not tell.
	lookTime = 500 * time.Millisecond
)

// recent is the last maxSenders things that were put, by name.
type recent[T any] struct {
	byName map[string]T
	order  []string
}

// put returns the one that has had to go, if any.
func (r *recent[T]) put(name string, v T) (gone T) {
	if r.byName == nil {
		r.byName = map[string]T{}
	}
	r.byName[name] = v
	if i := slices.Index(r.order, name); i >= 0 {
		r.order = slices.Delete(r.order, i, i+1)
	}
	if r.order = append(r.order, name); len(r.order) > maxSenders {
		gone = r.byName[r.order[0]]
		delete(r.byName, r.order[0])
		r.order = r.order[1:]
	}
	return gone
}

// datagrams sends those of a socket to the other node, under a name or else that of their senders.
func (l *Link) datagrams(f *file, name string) error {
	for {
		err := f.read(func(fd int) error {
			_, err := usock.NextSize(fd)
			return err
		})
		if err == nil || errors.Is(err, unix.ECONNRESET) { // the peer has closed, but its replies may follow
			err = l.datagram(f, name)
		}
		if err != nil && !errors.Is(err, unix.EAGAIN) && !errors.Is(err, unix.ECONNRESET) {
			return err
		}
	}
}

// datagram sends the datagram that the previous daemon has left, or else the next one of f unless f is nil.
func (l *Link) datagram(f *file, name string) error {
	l.reading.Lock()
	defer l.reading.Unlock()
	m, ok, err := l.unlogged()
	if !ok {
		if err = l.awaitRoom(); err != nil || f == nil {
			return err
		} else if l.resumable {
			l.journal.SetLabel(name)
		}
		_, err = f.attempt(func(fd int) (err error) {
			m, err = l.read(fd, packetLimit)
			return err
		})
		m.from = cmp.Or(name, m.from)
	}
	if err == nil {
		if p, is := l.side.(*proxy); is {
			p.remember(m.from, m.sender)
		}
		err = l.forward(m, &relaypb.Control{Sender: senderToWire(m.sender), Name: []byte(m.from)})
	}
	if err != nil && l.resumable {
		_ = l.journal.Append(false) // discards the datagram; it needs no room
	}
	return l.lose(err)
}

// lose logs a refusal, which costs one datagram: the link is that of other senders, too.
func (l *Link) lose(err error) error {
	if !errors.As(err, &refusal{}) {
		return err
	}
	l.relay.host.Log.Warn("a datagram between nodes is lost", "op", "relay", "name", l.call.Name, "peer", l.node(),
		"err", err, "todo", "run both programs on one node")
	return nil
}

// proxy is the near end.
type proxy struct {
	*file
	link   *Link
	queued chan struct{} // wakes retryReplies

	replying  sync.Mutex // comes before mu and the locks of file
	replies   usock.Backlog
	voice     voice
	successor int // sends the replies once the socket is closed; else -1

	mu      sync.Mutex
	senders recent[pathSender]
}

func newProxy(l *Link, fd int) side {
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PASSCRED, 1) // it is a socket
	return &proxy{file: l.relay.newFile(fd), link: l, queued: make(chan struct{}, 1), successor: -1}
}

func (p *proxy) produce() error {
	var retrier sync.WaitGroup
	stop := make(chan struct{})
	retrier.Go(func() { p.retryReplies(stop) })
	defer retrier.Wait()
	defer close(stop)
	defer p.close()
	if err := p.link.datagram(nil, ""); err != nil {
		return err
	}
	return p.link.datagrams(p.file, "")
}

// pathSender is who has sent from a socket with a path.
type pathSender struct {
	unix.Ucred
	slot int // in the journal
}

// remember notes a sender for find.
func (p *proxy) remember(name string, who unix.Ucred) {
	if name == "" || usock.Abstract(name) {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	s, known := p.senders.byName[name]
	if !known && p.link.resumable {
		if s.slot = p.link.journal.FreeSender(); s.slot < 0 { // put evicts the oldest
			s.slot = p.senders.byName[p.senders.order[0]].slot
		}
	}
	if p.senders.put(name, pathSender{who, s.slot}); p.link.resumable && (!known || s.Ucred != who) {
		p.link.journal.SetSender(s.slot, name, who)
	}
}

// find opens the path of a sender, as that sees it. The role may write to any socket, so it must be the sender's own.
func (p *proxy) find(name string) (int, error) {
	p.mu.Lock()
	sender, known := p.senders.byName[name]
	p.mu.Unlock()
	if !known {
		return -1, unix.ENOENT
	}
	from, how := "cwd", unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_MAGICLINKS}
	if strings.HasPrefix(name, "/") {
		from, how.Resolve = "root", how.Resolve|unix.RESOLVE_IN_ROOT
	}
	dir, err := unix.Open(fmt.Sprintf("/proc/%d/%s", sender.Pid, from), unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1, err
	}
	defer func() { _ = unix.Close(dir) }()
	fd, err := unix.Openat2(dir, name, &how)
	if err != nil {
		return -1, err
	}
	var st unix.Stat_t
	if unix.Fstat(fd, &st) != nil || st.Uid != sender.Uid && sender.Uid != 0 {
		_ = unix.Close(fd)
		return -1, unix.EACCES
	}
	return fd, nil
}

func (p *proxy) end()    {}
func (p *proxy) refuse() { p.close() }

// senders is the far end.
type senders struct {
	link      *Link
	unnamed   *file
	voice     voice
	closed    context.Context
	stop      context.CancelFunc
	accepting context.Context // ends when the program takes no more datagrams
	refused   context.CancelFunc
	wg        sync.WaitGroup

	mu    sync.Mutex
	named recent[*standIn]
}

// standIn is the socket that stands for a sender with a name.
type standIn struct {
	*file
	stored *attachment
}

func (s *standIn) close() {
	if s != nil {
		s.stored.drop()
		s.file.close()
	}
}

func newSenders(l *Link, fd int) side {
	s := &senders{link: l, unnamed: l.relay.newFile(fd)}
	s.closed, s.stop = context.WithCancel(l.ctx)
	s.accepting, s.refused = context.WithCancel(s.closed)
	return s
}

// produce only waits for the end: the sockets of the senders have goroutines of their own.
func (s *senders) produce() error {
	s.link.fail(s.link.datagram(nil, ""))
	for open := true; open && retry.Pause(s.accepting, lookTime) == nil; {
		open = s.peerOpen()
	}
	for range retry.Until(s.closed, firstRetry, lastRetry) { // the program may have sent replies before it closed
		s.mu.Lock()
		named := slices.Collect(maps.Values(s.named.byName))
		if s.mu.Unlock(); !slices.ContainsFunc(named, (*standIn).readable) {
			break
		}
	}
	s.close()
	s.wg.Wait()
	return nil
}

// peerOpen reports whether the program's socket is still open.
func (s *senders) peerOpen() (open bool) {
	s.unnamed.use(func(fd int) {
		d, err := usock.Diagnose(fd)
		open = err != nil || d.Peer != 0
	})
	return open
}

func (f *file) readable() (is bool) {
	f.use(func(fd int) { is = sys.Events(fd, unix.POLLIN)&unix.POLLIN != 0 })
	return is
}

func (s *senders) deliver(data []byte, with *relaypb.Control) error {
	if _, sent := s.link.journal.Rest(data); sent {
		return nil
	}
	files, err := s.link.reopen(with.GetFiles())
	if err != nil {
		return s.link.lose(err)
	}
	defer usock.CloseAll(files)
	f, err := s.of(string(with.GetName()))
	if err == nil {
		s.voice.become(with.GetSender())
		err = f.write(func(fd int) error {
			// Sending to a closed peer would discard its unread replies (unix_dgram_disconnected).
			if f != s.unnamed && sys.Events(fd, unix.POLLIN) != 0 && !s.peerOpen() {
				return unix.ECONNREFUSED
			}
			_, err := s.voice.send(s.link.journal, fd, data, files, "")
			return err
		})
	}
	if err != nil { // the next sender dials again, and learns why
		s.refused() // produce ends the link when the replies have left
	}
	return nil
}

// of is the socket that stands for a sender. Its name is abstract: "ssi/", the node, and the sender's own.
func (s *senders) of(name string) (*file, error) {
	if name == "" {
		return s.unnamed, nil
	}
	s.mu.Lock()
	f := s.named.byName[name]
	if f != nil {
		s.named.put(name, f)
	}
	if s.mu.Unlock(); f != nil {
		return f.file, nil
	}
	end, err := s.link.dialHere(s.closed, nil)
	if err != nil {
		return nil, err
	}
	if unix.Bind(end.FD, &unix.SockaddrUnix{Name: fmt.Sprintf("@ssi/%d/%s", s.link.node(), name)}) != nil {
		_ = unix.Bind(end.FD, &unix.SockaddrUnix{}) // it is too long or taken: the kernel makes one up
	}
	_ = unix.SetsockoptInt(end.FD, unix.SOL_SOCKET, unix.SO_PASSCRED, 1) // it is a socket
	f = &standIn{file: s.link.relay.newFile(end.FD)}
	f.stored, err = s.link.attach(end.FD, &relaypb.Attachment{Role: relaypb.Attachment_SENDER, Name: []byte(name)})
	if err != nil {
		s.link.warnUnstored(err)
	}
	s.mu.Lock()
	gone := f
	if s.closed.Err() == nil {
		gone = s.named.put(name, f)
		s.serve(name, f)
	}
	s.mu.Unlock()
	gone.close()
	return f.file, nil
}

// serve starts sending the replies to a sender. It is called with mu.
func (s *senders) serve(name string, f *standIn) {
	s.wg.Go(func() {
		if err := s.link.datagrams(f.file, name); !errors.Is(err, os.ErrClosed) {
			s.link.fail(err)
		}
	})
}

// restore adds a socket of the previous daemon, which recover then serves.
func (s *senders) restore(a *attachment) {
	s.named.put(string(a.Name), &standIn{s.link.relay.newFile(a.fd), a}).close()
}

func (s *senders) recover() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for name, f := range s.named.byName {
		s.serve(name, f)
	}
	return nil
}

func (s *senders) end()    {}
func (s *senders) refuse() { s.close() }

func (s *senders) close() {
	s.mu.Lock()
	s.stop()
	named := s.named.byName
	s.named = recent[*standIn]{}
	s.mu.Unlock()
	for _, f := range named {
		f.close()
	}
	s.unnamed.use(func(int) { s.link.unstore(-1) })
	s.unnamed.close()
}
