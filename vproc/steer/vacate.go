package steer

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"ssi/internal/special"
	"ssi/internal/sys"
	"ssi/internal/usock"
	"ssi/vproc/socket"
)

// A member of a web that has a name and does not listen stays open on the source until the target has that name. Its
// channel carries only the datagrams that have arrived since it was described.

// notListening is the Named.Backlog of such a socket.
const notListening = -1

func (n *Named) vacates() bool { return n.GetBacklog() == notListening }

// vacate serves the real socket until it has lost its name and is empty, or until the channel ends.
func (l *leftSocket) vacate() {
	l.started.Store(true)
	l.settle(l.socket)
	l.omit()
	receiving := int32(l.socket)
	if l.stored.Named.Type != unix.SOCK_DGRAM {
		receiving = -1
	}
	for room := make([]byte, maxMessage); ; {
		files := []unix.PollFd{{Fd: int32(l.channel), Events: unix.POLLIN}, {Fd: receiving, Events: unix.POLLIN}}
		if sys.Events(l.channel, unix.POLLIN) != 0 { // it has followed, or is closed
			l.giveUpName()
			files[0].Events = 0
		}
		m, waits := peekDatagram(int(receiving), room)
		switch {
		case !waits && l.followed.Load():
			_, _, _ = unix.Recvfrom(l.channel, room, unix.MSG_DONTWAIT) // unread, it would reset the channel
			return
		case waits && l.moved(l.socket, l.channel, "", addressed(m.From, m.Data)):
			continue
		case waits:
			files[0].Events, files[1].Fd = files[0].Events|unix.POLLOUT, -1
		case sys.Events(l.socket, unix.POLLRDHUP)&unix.POLLRDHUP != 0: // the process had shut it down
			files[1].Fd = -1
		}
		_, _ = unix.Poll(files, -1)
	}
}

// omit removes the datagrams that the target has got with the description.
func (l *leftSocket) omit() {
	for n := l.omitted.Load(); n < 2*uint64(l.stored.Named.Omitted); n++ {
		if n%2 == 0 {
			l.reset()
		} else if l.received.Len < 0 {
			l.remove(l.socket)
		}
		l.omitted.Store(n + 1)
	}
}

// giveUpName makes further senders get an error, or find the socket on its new node.
func (l *leftSocket) giveUpName() {
	named := l.stored.Named
	if l.followed.Load() {
		return
	} else if named.rebinds() {
		l.s.unlinkFile(named)
	} else if file, err := usock.FileOf(l.socket); err == nil {
		if err = errors.Join(special.SetHome(file, false), unix.Close(file)); err != nil && l.s.ctx.Err() == nil {
			l.s.c.Log.Warn("a socket that has moved", "op", "steer", "err", err)
		}
	}
	_ = unix.Shutdown(l.socket, unix.SHUT_RD) // it is a socket
	l.followed.Store(true)
}

// forwardLate gives the new socket the next datagram that has arrived at the old one, or waits.
func (s *Steering) forwardLate(f *forwarder, room []byte) verdict {
	from, message := f.unread[0], peekMessage(f.unread[0], room)
	if message == nil {
		from, message = f.channel, peekMessage(f.channel, room)
	}
	if message == nil {
		if v := f.await(lookTime, unix.POLLIN); v != end || peekMessage(f.channel, room) == nil {
			return v
		}
		return goOn
	}
	sender, data := addressOf(message)
	fd, err := socket.StandIn(sender)
	if err != nil { // the name is taken here, and a reply must not go to that socket
		fd, err = socket.StandIn("")
	}
	to := string(f.Name)
	if f.file >= 0 {
		to = fmt.Sprint("/proc/self/fd/", f.file)
	}
	sent := err == nil && f.moved(from, fd, to, data)
	if _ = unix.Close(fd); sent {
		return goOn
	}
	// No event reports room at the receiver.
	alarm := []unix.PollFd{{Fd: int32(f.alarm), Events: unix.POLLIN}}
	if n, _ := unix.Poll(alarm, int(backlogTime.Milliseconds())); n > 0 {
		return f.await(0, 0)
	}
	return goOn
}
