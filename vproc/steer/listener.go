package steer

import (
	"cmp"
	"encoding/binary"
	"errors"
	"io"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/internal/usock"
	"ssi/vproc/socket"
)

// The channel of a listener carries the File of each connection, which becomes a relay. The answer is a byte, and for
// a link also the node that has adopted it. Until then the next connection stays in the backlog of the real listener.
const (
	unconnected = iota
	connected   // it waits in the substitute
	hasFollowed // no answer: see follow.go
)

// backlogTime is how often a forwarder tries whether there is room in a backlog.
const backlogTime = 5 * time.Millisecond

// handshake is the mapped journal of a listener's channelEnd. For each connection, either end sends one message and
// receives one. StoredEnd.Message is stored after reset, so the journal tells the next daemon what remains to be done.
type handshake struct {
	*handshakeState
	mem    []byte
	passes bool // Named.Linked
}

type handshakeState struct {
	sent, received    sys.Mmsg      // Len is -1 before the call
	heard             [3]byte       // the start of the last message that was received
	started, followed atomic.Bool   // only on the node of the real socket
	source            atomic.Uint64 // the inode of the socket from which a datagram is being moved, or 0
	omitted           atomic.Uint64 // the steps of leftSocket.omit that are done, two for each datagram
}

func (h *handshake) mapHandshake(e *channelEnd) (err error) {
	journal := e.journal
	h.passes = e.stored.GetNamed().GetLinked()
	if err = unix.Ftruncate(journal, headerSize); err != nil {
		return err
	}
	if h.mem, err = mapShared(journal, 0, headerSize); err == nil {
		h.handshakeState = sys.Overlay[handshakeState](h.mem)
	}
	return err
}

func (h *handshake) reset() { h.sent.Len, h.received.Len = -1, -1 }

// sendOnce sends a message, unless one was sent after reset. It fails only if the channel has ended.
func (h *handshake) sendOnce(channel int, message []byte) error {
	if h.sent.Len >= 0 {
		return nil
	}
	return h.sent.Send(channel, message, nil, nil, unix.MSG_NOSIGNAL)
}

// left is a real listener that its process has left.
type left struct {
	*channelEnd
	handshake
	listener, channel int
	queue             [2]int      // a socket pair that holds each connection until the forwarder has answered
	file              string      // on CFS, if it may follow
	draining          *time.Timer // nil: this node is the home of that
}

func (l *left) save() error { return l.store(l.channel, l.listener, l.queue[0], l.queue[1]) }

func (l *left) close() {
	l.drop()
	unmap(&l.mem)
	usock.CloseAll([]int{l.listener, l.channel, l.queue[0], l.queue[1]})
}

// keepListener takes a real listener and the end of its channel, whose relay is the newest one.
func (d *Departure) keepListener(named *Named, listener, channel int) error {
	e, err := d.s.newEnd(&StoredEnd{Relay: d.newest, Owner: true, Named: named, User: d.uid})
	l := &left{channelEnd: e, listener: listener, channel: channel, queue: [2]int{-1, -1},
		file: named.Follows.GetFile()}
	d.keep(l)
	if err = cmp.Or(err, l.mapHandshake(e)); err != nil {
		return err
	}
	queue, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return err
	}
	l.queue = queue
	return l.save()
}

// keep has End serve or close a listener.
func (d *Departure) keep(l *left) {
	d.kept = append(d.kept, func(left bool) {
		if left {
			d.s.passConnections(l)
		} else {
			l.close()
		}
	})
}

// passConnections serves it until the channel ends, or it is shut down and has no connections. It then closes it.
func (s *Steering) passConnections(l *left) {
	defer l.close()
	defer s.forgetLeft(l)
	if l.started.Store(true); l.followed.Load() || l.heard[0] == hasFollowed {
		s.leaveHome(l)
	}
	_ = unix.SetNonblock(l.listener, true) // it is a socket
	for {
		m, _, err := usock.Receive(l.queue[0], make([]byte, 1), unix.MSG_PEEK)
		if len(m.Files) > 0 {
			if err = s.passConnection(m.Files[0], l); err != nil {
				_ = unix.Shutdown(m.Files[0], unix.SHUT_RDWR) // which ends its relay
			}
			_, _ = unix.Read(l.queue[0], make([]byte, 1))
			usock.CloseAll(m.Files)
		} else if errors.Is(err, unix.EAGAIN) {
			if err = s.accept(l); errors.Is(err, io.EOF) {
				return
			}
		} else if s.ctx.Err() != nil {
			return
		}
		if err != nil && !errors.Is(err, unix.EAGAIN) && !errors.Is(err, io.EOF) {
			s.c.Log.Warn("cannot forward a connection to a migrated process", "op", "steer", "err", err)
			_ = retry.Pause(s.ctx, lookTime)
		}
	}
}

// accept waits for a connection and puts it in the queue. It returns io.EOF if there will be no more.
func (s *Steering) accept(l *left) error {
	files := []unix.PollFd{{Fd: int32(l.listener), Events: unix.POLLIN | unix.POLLRDHUP},
		{Fd: int32(l.channel), Events: unix.POLLIN},
		{Fd: int32(l.queue[0]), Events: unix.POLLIN}} // a deputy of the previous daemon may still add one
	if _, _ = unix.Poll(files, -1); files[1].Revents != 0 && s.hear(l) != hasFollowed {
		return io.EOF
	}
	err := sys.AcceptInto(l.listener, l.queue[1])
	if err != nil && !errors.Is(err, sys.ErrNoAccept) && files[0].Revents&unix.POLLRDHUP != 0 {
		return io.EOF
	}
	return err
}

// passConnection passes on the first connection of the queue, or continues where the previous daemon stopped.
func (s *Steering) passConnection(conn int, l *left) error {
	inode, err := sys.Inode(conn)
	if err != nil {
		return err
	}
	if named := l.stored.Named; named.Omitted > 0 && inode != l.stored.Dropped { // the target has made it again
		named.Omitted, l.stored.Dropped = named.Omitted-1, inode
		s.warnLost(l.save())
	}
	switch inode {
	case l.stored.Dropped:
		return nil
	case l.stored.Connection:
		s.expectClaim(l.stored.Message)
	default:
		err = socket.ErrBusy
	}
	for tries := 3; tries > 0 && errors.Is(err, socket.ErrBusy); tries-- {
		d := &Departure{s: s, pid: -1, pidfd: -1, uid: l.stored.User,
			canLink: func() (bool, error) { return l.stored.Named.GetLinked(), nil }}
		if l.stored.Message, err = d.take(conn, true, false, &File{}); err == nil {
			err = d.store(&Transit{Pid: -1, Connection: inode})
		}
		if err == nil {
			l.reset()
			l.stored.Connection = inode
			s.warnLost(l.save())
		}
		d.End(err == nil)
	}
	if err != nil {
		return err
	}
	var f File
	_ = proto.Unmarshal(l.stored.Message, &f) // this node has written it
	if err = s.offerConnection(l); f.Link != nil && err == nil {
		s.c.Links.Expect(f.Link, adopterOf(l.heard))
	} else if f.Link != nil {
		s.c.Links.Abandon(f.Link)
	}
	return err
}

// offerConnection sends the stored description of a connection. It returns io.EOF unless the substitute has got it.
func (s *Steering) offerConnection(l *left) error {
	if l.sendOnce(l.channel, l.stored.Message) != nil {
		return io.EOF
	}
	answer := l.heard[0]
	for again := l.received.Len <= 0; again || answer == hasFollowed; again = false {
		answer = s.hear(l)
	}
	if answer != connected { // the other node has said why
		return io.EOF
	}
	return nil
}

// expectClaim keeps the recovered route of a described connection, which no node may have reopened yet.
func (s *Steering) expectClaim(description []byte) {
	var f File
	if proto.Unmarshal(description, &f) != nil || f.Socket == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if r := s.routes[flowOf(f.Socket)]; r != nil && r.node == unknownHost {
		r.node, r.since = 0, time.Now()
	}
}

// hear waits for a byte of the channel; at its end that is unconnected.
func (s *Steering) hear(l *left) byte {
	err := error(unix.EINTR)
	for errors.Is(err, unix.EINTR) {
		err = l.received.Receive(l.channel, l.heard[:], nil, nil, 0)
	}
	if err != nil || l.received.Len == 0 {
		return unconnected
	} else if l.heard[0] == hasFollowed {
		s.leaveHome(l)
	}
	return l.heard[0]
}

// forwardConnection gives the substitute the next one. That stays in the channel as long as there is no room for it.
func (s *Steering) forwardConnection(f *forwarder, room []byte) verdict {
	s.answer(f) // for the previous daemon
	n, _, err := unix.Recvfrom(f.channel, room, unix.MSG_PEEK|unix.MSG_DONTWAIT)
	if err != nil || n == 0 {
		return f.await(lookTime, unix.POLLIN)
	}
	var file File
	if proto.Unmarshal(room[:n], &file) != nil || file.Socket == nil && file.Link == nil || file.Substitute == nil {
		return end
	}
	a := s.Arrive(f.uid)
	switch err = f.connect(file.Substitute); {
	case errors.Is(err, unix.EAGAIN):
		return f.await(backlogTime, 0)
	case errors.Is(err, unix.ECONNREFUSED):
		return end
	case err == nil:
		f.stored.Connection, err = a.adopt(&file, f.client)
	}
	if f.stored.Message = []byte{connected}; err != nil {
		f.stored.Message[0] = unconnected
		s.c.Log.Warn("cannot forward a connection to a migrated process", "op", "steer", "err", err)
	} else if file.Link != nil {
		f.stored.Message = binary.BigEndian.AppendUint16(f.stored.Message, uint16(s.c.Node))
	}
	_, f.client = unix.Close(f.client), -1
	f.reset()
	s.warnLost(f.save())
	a.End(err == nil)
	s.answer(f)
	return f.await(lookTime, unix.POLLIN)
}

// answer removes the last connection from the channel and sends its answer, as far as that has not been done.
func (s *Steering) answer(f *forwarder) {
	if f.stored.Message == nil {
		return
	}
	if f.received.Len < 0 {
		_ = f.received.Receive(f.channel, f.heard[:], nil, nil, unix.MSG_DONTWAIT) // it has been peeked at
	}
	_ = f.sendOnce(f.channel, f.stored.Message) // await notices the end
	f.stored.Message = nil
	s.warnLost(f.save())
}

// connect connects f.client to the substitute as the peer of a connection has. The socket is stored first, so the
// process never gets a connection that a crash could close.
func (f *forwarder) connect(of *Substitute) (err error) {
	if f.client < 0 {
		if f.client, err = f.socket(); err != nil {
			return err
		}
		if !usock.Abstract(string(of.PeerName)) || f.file < 0 && !f.followed { // else it would take the name here
			name(f.client, of.PeerName)
		}
		if err := f.save(); err != nil {
			return err
		}
	} else if _, err := unix.Getpeername(f.client); err == nil {
		return nil
	}
	return sys.As(sys.Credentials{UID: of.User, GID: of.Group}, func() error {
		if f.followed { // its file has let the peer in, by groups that are not known here
			_ = unix.Setfsuid(0) // which tells of no error
		}
		return f.dial(f.client)
	})
}

// adopt makes the relay of a connection, and stores the arrival. It returns the inode of client.
func (a *Arrival) adopt(f *File, client int) (uint64, error) {
	join := func(near int) error { return a.adoptLink(f, near, -1) }
	if f.Link == nil {
		in, err := a.reopenSocket(f)
		if err != nil {
			return 0, err
		}
		join = func(near int) error { return a.relayByTCP(f.Substitute, near, in.fd) }
	}
	inode, _ := sys.Inode(client) // it is a socket
	near, err := dup(client)
	if err == nil {
		err = join(near)
	}
	if err != nil {
		return 0, err
	}
	return inode, a.store(&Transit{Connection: inode})
}

// adopterOf returns the node in the answer to a connection that has a link.
func adopterOf(answer [3]byte) id.Node { return id.Node(binary.BigEndian.Uint16(answer[1:])) }
