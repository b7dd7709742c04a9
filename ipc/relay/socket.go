package relay

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/usock"
	"ssi/ipc/relay/relaypb"
)

// socket is a connected one: a stream, or packets.
type socket struct {
	*file
	link    *Link
	local   bool // of unix(7)
	packets bool
	shared  bool
	peer    unix.Ucred // who has sent what names no sender
	voice   voice
}

func newSocket(l *Link, e End) side {
	family, _ := unix.GetsockoptInt(e.FD, unix.SOL_SOCKET, unix.SO_DOMAIN) // it is a socket
	s := &socket{file: l.relay.newFile(e.FD), link: l, local: family == unix.AF_UNIX, shared: e.Shared,
		packets: l.call.Type == unix.SOCK_SEQPACKET, peer: unix.Ucred{Uid: nobody, Gid: nobody}}
	s.voice.direct = l.relay.migrates
	if s.voice.become(nil); l.resumable {
		s.voice.become(senderToWire(l.journal.Inbound().Sender))
	}
	if !s.local {
		_ = unix.SetsockoptInt(e.FD, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1) // the program's socket has waited
	} else if _ = unix.SetsockoptInt(e.FD, unix.SOL_SOCKET, unix.SO_PASSCRED, 1); !e.Shared && !l.Movable() {
		// A datagram socket has no peer credentials, unless it is one of a pair.
		if c, err := unix.GetsockoptUcred(e.FD, unix.SOL_SOCKET, unix.SO_PEERCRED); err == nil && c.Uid != ^uint32(0) {
			s.peer = *c
		}
	}
	return s
}

func (s *socket) produce() error {
	limit := streamLimit
	if s.packets {
		limit = packetLimit
	} else if s.local {
		limit = localStreamLimit
	}
	for last := (unix.Ucred{Uid: nobody, Gid: nobody}); ; {
		m, err := s.link.receive(s.file, limit)
		if err != nil {
			return err
		}
		if len(m.data) == 0 && (!s.packets || m.sender == unix.Ucred{}) { // an empty packet has credentials
			s.link.relay.pool.put(m.buffer)
			return s.awaitClose()
		}
		var with *relaypb.Control
		if m.sender.Pid == 0 {
			m.sender = s.peer
		}
		if m.sender != last {
			last, with = m.sender, &relaypb.Control{Sender: senderToWire(m.sender)}
		}
		if err := s.link.forward(m, with); err != nil {
			return err
		}
	}
}

// awaitClose is for a socket from which no more comes.
func (s *socket) awaitClose() (err error) {
	closed := func(fd int) error {
		if sys.Events(fd, 0)&unix.POLLHUP == 0 {
			return unix.EAGAIN
		}
		return nil
	}
	if s.use(func(fd int) { err = closed(fd) }); err == nil {
		return nil
	}
	if err := s.link.send(appendHeader(nil, frameEnd, 0)); err != nil {
		return err
	}
	return s.watch(closed)
}

func (s *socket) deliver(data []byte, with *relaypb.Control) error {
	if with.GetSender() != nil {
		s.voice.become(with.Sender)
	}
	j := s.link.journal
	data, begun := j.Rest(data)
	if begun && len(data) == 0 {
		return nil
	} else if begun {
		with = nil // the descriptors went with the first byte
	}
	files, err := s.link.reopen(with.GetFiles())
	if err != nil {
		return err
	}
	defer usock.CloseAll(files)
	err = s.write(func(fd int) (err error) {
		for n, more := 0, true; more; more = len(data) > 0 {
			if s.local {
				n, err = s.voice.send(j, fd, data, files, "")
			} else {
				n, err = j.Send(fd, data, nil, nil, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
			}
			if err != nil {
				return err
			}
			data, files = data[n:], nil
		}
		return nil
	})
	if errors.Is(err, unix.ECONNRESET) || errors.Is(err, unix.ENOTCONN) || errors.Is(err, unix.ECONNREFUSED) ||
		errors.Is(err, os.ErrClosed) {
		return unix.EPIPE
	}
	return err
}

func (s *socket) close() {
	s.use(func(int) { s.link.unstore(-1) })
	s.file.close()
}

func (s *socket) end() { s.use(func(fd int) { _ = unix.Shutdown(fd, unix.SHUT_WR) }) }

func (s *socket) refuse() {
	if !s.local { // TCP has no word for it but a reset
		s.close()
	} else if !s.shared {
		s.use(func(fd int) { _ = unix.Shutdown(fd, unix.SHUT_RD) })
	}
}
