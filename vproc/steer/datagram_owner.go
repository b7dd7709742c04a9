package steer

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/internal/usock"
)

// maxWaiting is the kernel memory that answers may use before their process must wait for their receivers.
const maxWaiting = 8 << 20

// leftSocket is a real datagram socket that its process has left.
type leftSocket struct {
	*channelEnd
	handshake
	s               *Steering
	socket, channel int
	waiting         map[string]queue // answers by receiver, so that a slow receiver does not delay the others
}

func (l *leftSocket) save() error {
	fds := []int{l.channel, l.socket}
	for _, q := range l.waiting {
		fds = append(fds, q[:]...)
	}
	return l.store(fds...)
}

// keepSocket takes a real socket and the end of its channel, whose relay is the newest one.
func (d *Departure) keepSocket(named *Named, socket, channel int, user sys.Credentials) error {
	e, err := d.s.newEnd(&StoredEnd{Relay: d.newest, Owner: true, Named: named, User: user.UID,
		Group: user.GID, Groups: user.Groups})
	l := &leftSocket{channelEnd: e, s: d.s, socket: socket, channel: channel, waiting: map[string]queue{}}
	d.kept = append(d.kept, l.run)
	return cmp.Or(err, l.mapHandshake(e), l.save())
}

func (s *Steering) resumeSocket(e *recoveredEnd) error {
	l := &leftSocket{channelEnd: e.channelEnd, s: s, channel: e.fds[0], socket: e.fds[1], waiting: map[string]queue{}}
	if err := l.mapHandshake(e.channelEnd); err != nil {
		e.discard()
		return err
	}
	if l.started.Load() {
		l.settle(e.fds...)
	}
	room := make([]byte, maxMessage)
	for ends := range slices.Chunk(e.fds[2:], 2) {
		if to, _ := addressOf(peekMessage(ends[0], room)); to != "" {
			l.waiting[to] = queue(ends)
		} else {
			usock.CloseAll(ends)
		}
	}
	if e.departure != nil {
		e.departure.kept = append(e.departure.kept, l.run)
	} else {
		s.wg.Go(func() { l.run(e.runs || l.started.Load()) })
	}
	return nil
}

// run serves the socket if its process has left, and then closes it.
func (l *leftSocket) run(left bool) {
	if left && l.stored.Named.vacates() {
		l.vacate()
	} else if left {
		if err := l.serve(); err != nil {
			l.s.c.Log.Warn("closed a socket of a migrated process", "op", "steer", "err", err)
		}
	}
	l.drop()
	unmap(&l.mem)
	usock.CloseAll([]int{l.socket, l.channel})
	for _, q := range l.waiting {
		usock.CloseAll(q[:])
	}
}

// serve serves the real socket, and then sends the answers that its process has left. It sends as the user, who may
// not write to all sockets.
func (l *leftSocket) serve() error {
	l.started.Store(true)
	l.settle(l.socket)
	user, room := l.stored.credentials(), make([]byte, maxMessage)
	if err := sys.As(user, func() error { l.pass(room); return nil }); err != nil || len(l.waiting) == 0 {
		return err
	}
	_ = usock.Widen(l.socket) // receivers that are connected to it accept no other sender
	next, err := usock.Successor(l.socket)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(next) }()
	return sys.As(user, func() error {
		l.flush(room)
		err := cmp.Or(unix.Dup3(next, l.socket, unix.O_CLOEXEC), sys.OnThread(l.save)) // this closes the real socket
		for range retry.Until(l.s.ctx, time.Millisecond, 20*time.Millisecond) {
			if l.flush(room); len(l.waiting) == 0 {
				break
			}
		}
		return err
	})
}

// pass moves datagrams both ways until the channel ends.
func (l *leftSocket) pass(room []byte) {
	if !l.passes {
		defer refuseRights(l.socket)()
	}
	for ending := false; !ending || sys.Unread(l.channel) > 0; {
		files := []unix.PollFd{{Fd: int32(l.channel), Events: unix.POLLRDHUP},
			{Fd: int32(l.socket), Events: unix.POLLIN}}
		if full := l.flush(room); !full || ending { // what the channel still holds is bounded by its buffer
			files[0].Events |= unix.POLLIN
			if err := l.answer(peekMessage(l.channel, room)); err != nil {
				l.s.c.Log.Warn("dropped a datagram of a migrated process", "op", "steer", "err", err)
			}
		}
		if m, ok := peekDatagram(l.socket, room); ok && !l.moved(l.socket, l.channel, "", addressed(m.From, m.Data)) {
			files[0].Events, files[1].Fd = files[0].Events|unix.POLLOUT, -1
		}
		limit := -1
		if len(l.waiting) > 0 { // no event reports room at their receivers
			limit = int(backlogTime.Milliseconds())
		}
		_, _ = unix.Poll(files, limit)
		ending = files[0].Revents&unix.POLLRDHUP != 0
	}
}

// answer moves the first message of the channel, if there is one, to its receiver or to that receiver's queue. On
// error, it drops the message.
func (l *leftSocket) answer(message []byte) error {
	to, data := addressOf(message)
	q, waits := l.waiting[to]
	switch {
	case message == nil:
		return nil
	case to == "":
		l.remove(l.channel)
		return nil
	case waits:
	case l.moved(l.channel, l.socket, to, data):
		return nil
	case len(l.waiting) >= maxProxies: // only after the channel has ended, when the process can no longer wait
		l.remove(l.channel)
		return errors.New("too many receivers are not reading")
	default:
		if err := sys.OnThread(func() (err error) { // as root
			if q, err = newQueue(nil); err == nil {
				l.waiting[to] = q
				l.s.warnLost(l.save())
			}
			return err
		}); err != nil {
			l.remove(l.channel)
			return err
		}
	}
	err := l.move(l.channel, q[1], "", message)
	if errors.Is(err, unix.EAGAIN) {
		l.remove(l.channel)
	}
	return err
}

// flush sends the waiting answers for which there is room, and reports whether the rest have reached a limit.
func (l *leftSocket) flush(room []byte) (full bool) {
	size := 0
	for to, q := range l.waiting {
		message := peekMessage(q[0], room)
		for ; message != nil; message = peekMessage(q[0], room) {
			if _, data := addressOf(message); !l.moved(q[0], l.socket, to, data) {
				break
			}
		}
		if size += q.size(); message == nil {
			delete(l.waiting, to)
			usock.CloseAll(q[:])
		}
	}
	return size >= maxWaiting || len(l.waiting) >= maxProxies
}
