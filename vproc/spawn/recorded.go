package spawn

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
)

// Recorder stores a connection where the client's successor finds it, and takes ownership of the file. The result
// shows the successor whether the request was sent: its last byte is sent with that Mmsg.
type Recorder = func(conn *os.File) *sys.Mmsg

// exchangeRecorded makes the last request on the connection, and leaves the reply there.
func (c *Client) exchangeRecorded(req []byte, files []*os.File, record Recorder) (int32, *os.File, error) {
	defer hangUp(c.conn)
	stored, err := c.conn.File()
	if err != nil {
		return 0, nil, fmt.Errorf("spawn daemon: %w", err)
	}
	sent, last := record(stored), len(req)-1
	if err := c.send(req[:last], files); err != nil {
		return 0, nil, err
	}
	raw, _ := c.conn.SyscallConn() // fails only for a nil connection
	late := raw.Write(func(fd uintptr) bool {
		err = sent.Send(int(fd), req[last:], nil, nil, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
		return !errors.Is(err, unix.EAGAIN)
	})
	if err = cmp.Or(late, err); err != nil {
		return 0, nil, fmt.Errorf("spawn daemon: %w", err)
	}
	return receiveReply(c.conn, unix.MSG_PEEK)
}

// hangUp frees the daemon for other connections, although a copy of this one is stored. A reply stays readable.
func hangUp(conn *net.UnixConn) { _, _ = conn.CloseRead(), conn.CloseWrite() }

// Recover returns the result of a predecessor's request, given what its Recorder has stored. If the request has had no
// effect and can be repeated, the PID is 0 and the error is nil.
func (*Client) Recover(stored *os.File, sent bool) (pid int32, pidfd *os.File, err error) {
	generic, err := net.FileConn(stored)
	if err != nil {
		return 0, nil, fmt.Errorf("spawn daemon: %w", err)
	}
	conn := generic.(*net.UnixConn)
	defer func() { hangUp(conn); _ = conn.Close() }()
	if !sent {
		return 0, nil, nil
	}
	_ = conn.SetDeadline(time.Now().Add(maxWait))
	pid, pidfd, err = receiveReply(conn, unix.MSG_PEEK)
	if _, failed := errors.AsType[*proc.Failure](err); failed || errors.Is(err, unix.ECONNRESET) {
		err = nil
	}
	return pid, pidfd, err
}
