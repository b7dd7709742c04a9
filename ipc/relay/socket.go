package relay

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/usock"
	"ssi/ipc/relay/relaypb"
)

// oobSize has room for SCM_MAX_FD descriptors, and credentials.
const oobSize = 2 << 10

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

func newSocket(l *Link, e End, kind int) side {
	family, _ := unix.GetsockoptInt(e.FD, unix.SOL_SOCKET, unix.SO_DOMAIN) // it is a socket
	s := &socket{file: l.relay.newFile(e.FD), link: l, local: family == unix.AF_UNIX, shared: e.Shared,
		packets: kind == unix.SOCK_SEQPACKET, peer: unix.Ucred{Uid: nobody, Gid: nobody}}
	s.voice.become(nil)
	if !s.local {
		_ = unix.SetsockoptInt(e.FD, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1) // the program's socket has waited
	} else if _ = unix.SetsockoptInt(e.FD, unix.SOL_SOCKET, unix.SO_PASSCRED, 1); !e.Shared {
		if c, err := unix.GetsockoptUcred(e.FD, unix.SOL_SOCKET, unix.SO_PEERCRED); err == nil {
			s.peer = *c
		}
	}
	return s
}

// received is a message of a program, or a piece of its stream.
type received struct {
	heard
	buffer *buffer
	frame  []byte // the buffer, or a larger one for a long message
	size   int
	from   string
}

// receive waits for one; oob is nil but for unix(7). The caller gives it to forward.
func (l *Link) receive(f *file, stream bool, oob []byte) (m received, err error) {
	err = f.read(func(fd int) error {
		m.buffer = l.relay.pool.get()
		err := m.read(fd, stream, oob)
		if errors.Is(err, unix.ECONNRESET) { // it has closed with data unread; what it has sent may follow
			err = m.read(fd, stream, oob)
		}
		if err != nil {
			usock.CloseAll(m.files)
			l.relay.pool.put(m.buffer)
		}
		return err
	})
	return m, err
}

func (m *received) read(fd int, stream bool, oob []byte) (err error) {
	limit := maxMessage
	m.frame = m.buffer[:]
	if stream && oob != nil {
		if limit, err = usock.Plain(fd, m.buffer[:chunk]); err != nil {
			return err
		}
	} else if stream {
		limit = chunk
	} else if size, err := usock.NextSize(fd); err != nil {
		return err
	} else if size > limit {
		limit = min(size, maxDatagram)
		m.frame = make([]byte, headerSize+limit)
	}
	size, oobn, flags, from, err := unix.Recvmsg(fd, m.frame[headerSize:][:limit], oob,
		unix.MSG_DONTWAIT|unix.MSG_CMSG_CLOEXEC)
	if err != nil {
		return err
	}
	m.heard, m.size, m.from = hear(oob[:oobn]), size, usock.NameOf(from)
	if flags&unix.MSG_TRUNC != 0 {
		return refusal{fmt.Errorf("a message has more than %d bytes", limit)}
	} else if flags&unix.MSG_CTRUNC != 0 {
		return refusal{errors.New("no room to receive the passed descriptors")}
	}
	return nil
}

// forward sends it to the other node.
func (l *Link) forward(m received, with *relaypb.Control) (err error) {
	defer l.relay.pool.put(m.buffer)
	if len(m.files) > 0 {
		if with == nil {
			with = &relaypb.Control{}
		}
		if with.Files, err = l.describe(m.files); err != nil {
			return refusal{fmt.Errorf("process %d sent a descriptor that cannot be passed to another node: %w",
				m.sender.Pid, err)}
		}
	}
	return l.sendData(m.frame, m.size, with)
}

func (s *socket) produce() error {
	var oob []byte
	if s.local {
		oob = make([]byte, oobSize)
	}
	for last := (unix.Ucred{Uid: nobody, Gid: nobody}); ; {
		m, err := s.link.receive(s.file, !s.packets, oob)
		if err != nil {
			return err
		}
		if m.size == 0 && (!s.packets || m.sender == unix.Ucred{}) { // an empty packet has credentials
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
	files, err := s.link.reopen(with.GetFiles())
	if err != nil {
		return err
	}
	defer usock.CloseAll(files)
	err = s.write(func(fd int) (err error) {
		for n, more := 0, true; more; more = len(data) > 0 {
			if s.local {
				n, err = s.voice.send(fd, data, files, "")
			} else {
				n, err = unix.SendmsgN(fd, data, nil, nil, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
			}
			if err != nil {
				return err
			}
			data, files = data[n:], nil
		}
		return nil
	})
	if errors.Is(err, unix.ECONNRESET) || errors.Is(err, unix.ENOTCONN) || errors.Is(err, os.ErrClosed) {
		return unix.EPIPE
	}
	return err
}

func (s *socket) end() { s.use(func(fd int) { _ = unix.Shutdown(fd, unix.SHUT_WR) }) }

func (s *socket) refuse() {
	if !s.local { // TCP has no word for it but a reset
		s.close()
	} else if !s.shared {
		s.use(func(fd int) { _ = unix.Shutdown(fd, unix.SHUT_RD) })
	}
}
