package steer

import (
	"errors"
	"io"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/internal/usock"
	"ssi/vproc/socket"
)

// The channel of a listener carries the File of each connection, which becomes a relay. The answer is a byte; until
// then the next one stays in the backlog of the real listener.
const (
	unconnected = iota
	connected   // it waits in the substitute
	hasFollowed // no answer: see follow.go
)

// backlogTime is how often a forwarder tries whether there is room in a backlog.
const backlogTime = 5 * time.Millisecond

// left is a real listener that its process has left.
type left struct {
	listener, channel int
	uid               uint32      // of its process; is charged for its connections
	file              string      // on CFS, if it may follow
	draining          *time.Timer // nil: this node is the home of that
}

// passConnections serves it until the channel ends, or it is shut down and has no connections.
func (s *Steering) passConnections(l *left) {
	defer s.forgetLeft(l)
	_ = unix.SetNonblock(l.listener, true) // it is a socket
	for {
		files := []unix.PollFd{{Fd: int32(l.listener), Events: unix.POLLIN | unix.POLLRDHUP},
			{Fd: int32(l.channel), Events: unix.POLLIN}}
		if _, _ = unix.Poll(files, -1); files[1].Revents != 0 && s.hear(l) != hasFollowed {
			return
		}
		conn, _, err := unix.Accept4(l.listener, unix.SOCK_CLOEXEC)
		if err != nil && files[0].Revents&unix.POLLRDHUP != 0 {
			return
		}
		if err == nil {
			if err = s.passConnection(conn, l); err != nil {
				_ = unix.Shutdown(conn, unix.SHUT_RDWR) // which ends its relay
			}
			_ = unix.Close(conn)
		}
		if err != nil && !errors.Is(err, unix.EAGAIN) && !errors.Is(err, io.EOF) {
			s.c.Log.Warn("cannot forward a connection to a migrated process", "op", "steer", "err", err)
			_ = retry.Pause(s.ctx, lookTime)
		}
	}
}

func (s *Steering) passConnection(conn int, l *left) error {
	var description []byte
	err := socket.ErrBusy
	for tries := 3; tries > 0 && errors.Is(err, socket.ErrBusy); tries-- {
		d := &Departure{s: s, pidfd: -1, uid: l.uid}
		description, err = d.take(conn, true, false, &File{})
		d.End(err == nil)
	}
	if err != nil {
		return err
	}
	if _, err := unix.SendmsgN(l.channel, description, nil, nil, unix.MSG_NOSIGNAL); err != nil {
		return io.EOF
	}
	answer := s.hear(l)
	if answer == hasFollowed {
		answer = s.hear(l)
	}
	if answer != connected { // the other node has said why
		return io.EOF
	}
	return nil
}

// hear waits for a byte of the channel; at its end that is unconnected.
func (s *Steering) hear(l *left) byte {
	var b [1]byte
	if _, _ = sys.Read(l.channel, b[:]); b[0] == hasFollowed {
		s.leaveHome(l)
	}
	return b[0]
}

// forwardConnection gives the substitute the next one. That stays in the channel as long as there is no room for it.
func (s *Steering) forwardConnection(f *forwarder, room []byte) verdict {
	n, _, err := unix.Recvfrom(f.channel, room, unix.MSG_PEEK|unix.MSG_DONTWAIT)
	if err != nil || n == 0 {
		return f.await(lookTime, unix.POLLIN)
	}
	var file File
	if proto.Unmarshal(room[:n], &file) != nil || file.Socket == nil || file.Substitute == nil {
		return end
	}
	near, err := f.connect(file.Substitute)
	switch {
	case errors.Is(err, unix.EAGAIN):
		return f.await(backlogTime, 0)
	case errors.Is(err, unix.ECONNREFUSED):
		return end
	case err == nil:
		a := s.Arrive(f.uid)
		err = a.adopt(&file, near)
		a.End(err == nil)
	}
	answer := []byte{connected}
	if err != nil {
		answer[0] = unconnected
		s.c.Log.Warn("cannot forward a connection to a migrated process", "op", "steer", "err", err)
	}
	_, _, _ = unix.Recvfrom(f.channel, room, unix.MSG_DONTWAIT)
	_ = unix.Sendto(f.channel, answer, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL, nil) // else it has ended
	return f.await(lookTime, unix.POLLIN)
}

// connect connects to the substitute as the peer of a connection has.
func (f *forwarder) connect(of *Substitute) (int, error) {
	fd, address, err := f.dial()
	if err != nil {
		return -1, err
	}
	if !usock.Abstract(string(of.PeerName)) || f.file < 0 { // else it would take that name on this node
		name(fd, of.PeerName)
	}
	if err := sys.As(sys.Credentials{UID: of.User, GID: of.Group}, func() error {
		if f.followed { // its file has let the peer in, by groups that are not known here
			_ = unix.Setfsuid(0) // which tells of no error
		}
		return unix.Connect(fd, address)
	}); err != nil {
		_ = unix.Close(fd)
		return -1, err
	}
	return fd, nil
}

// adopt makes the relay of a connection, and takes its near end.
func (a *Arrival) adopt(f *File, near int) error {
	in, err := a.reopenSocket(f)
	if err != nil {
		_ = unix.Close(near)
		return err
	}
	return a.relay(f.Substitute, near, in.fd)
}
