package spawn

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/interrupt"
	"ssi/internal/proc"
	"ssi/internal/sys"
)

// maxWait bounds one request when the caller sets no deadline.
const maxWait = 10 * time.Second

// maxLives is how many lives of the role may end before it has read a request.
const maxLives = 3

// Client asks the spawn role to create processes. Its methods are safe for
// concurrent use; requests are served one after the other.
type Client struct {
	path string

	mu     sync.Mutex
	conn   *net.UnixConn // nil: not connected
	closed bool
}

// NewClient makes a client for the socket at path; it connects when needed.
func NewClient(path string) *Client { return &Client{path: path} }

// Spawn creates a process. files are its descriptors 0, 1 and 2 and, for a
// session, the leader's control socket; after them there may be the directory of the
// cgroup that it is to be in. pidfd is the caller's to close. A
// *proc.Failure says why the process could not be created; any other error is
// one of the spawn role, and there is no process then.
func (c *Client) Spawn(ctx context.Context, s *proc.Spec, files []*os.File) (pid int32, pidfd *os.File, err error) {
	return c.SpawnRecorded(ctx, s, files, nil)
}

// SpawnRecorded is like Spawn. If record is not nil and this process is killed, Recover returns the result.
func (c *Client) SpawnRecorded(ctx context.Context, s *proc.Spec, files []*os.File, record Recorder) (pid int32,
	pidfd *os.File, err error) {
	req, err := s.Append(make([]byte, lenSize, 4096))
	if err != nil {
		return 0, nil, err
	}
	binary.BigEndian.PutUint32(req, uint32(len(req)-lenSize))
	deadline, ok := ctx.Deadline()
	if !ok {
		deadline = time.Now().Add(maxWait)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	locking, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	unlock, err := lockRequests(locking, c.path)
	if err != nil {
		return 0, nil, fmt.Errorf("spawn daemon: %w", err)
	}
	defer unlock()
	for try := 0; ; try++ {
		pid, pidfd, err = c.request(ctx, deadline, req, files, record)
		// The role was started anew and had not read the request: unix(7) tells so by
		// these, EPIPE to who writes, and ECONNRESET to who waits for the answer.
		if unread := errors.Is(err, unix.EPIPE) || errors.Is(err, unix.ECONNRESET); !unread || try == maxLives {
			return pid, pidfd, err
		}
	}
}

// request makes one attempt; mu is held.
func (c *Client) request(ctx context.Context, deadline time.Time, req []byte, files []*os.File,
	record Recorder) (pid int32, pidfd *os.File, err error) {
	if err := c.connect(deadline); err != nil {
		return 0, nil, err
	}
	defer interrupt.By(ctx, c.conn.SetDeadline)()
	if record != nil {
		pid, pidfd, err = c.exchangeRecorded(req, files, record)
	} else if err = c.send(req, files); err == nil {
		pid, pidfd, err = receiveReply(c.conn, 0)
	}
	var f *proc.Failure
	if record != nil || err != nil && !errors.As(err, &f) {
		// What was asked may still be done: its answer finds nobody, so the role
		// ends the process again.
		_ = c.conn.Close()
		c.conn = nil
	}
	return pid, pidfd, err
}

func (c *Client) connect(deadline time.Time) error {
	if c.closed {
		return net.ErrClosed
	}
	if c.conn == nil {
		conn, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: c.path, Net: "unix"})
		if err != nil {
			return fmt.Errorf("spawn daemon: %w", err)
		}
		c.conn = conn
	}
	return c.conn.SetDeadline(deadline)
}

func (c *Client) send(req []byte, files []*os.File) error {
	fds := make([]int, len(files))
	for i, f := range files {
		fds[i] = int(f.Fd()) // theirs, not ours: blocking is right
	}
	n, _, err := c.conn.WriteMsgUnix(req, unix.UnixRights(fds...), nil)
	if err == nil && n < len(req) {
		_, err = c.conn.Write(req[n:])
	}
	if err != nil {
		return fmt.Errorf("spawn daemon: %w", err)
	}
	return nil
}

// receiveReply reads a reply, which is small enough to arrive in one piece.
func receiveReply(conn *net.UnixConn, flags int) (_ int32, _ *os.File, err error) {
	var n, oobn int
	reply, oob := make([]byte, lenSize+maxReply), make([]byte, 64)
	raw, _ := conn.SyscallConn() // fails only for a nil connection
	late := raw.Read(func(fd uintptr) bool {
		n, oobn, _, _, err = unix.Recvmsg(int(fd), reply, oob, flags|unix.MSG_DONTWAIT|unix.MSG_CMSG_CLOEXEC)
		return !errors.Is(err, unix.EAGAIN)
	})
	var got []int
	if err = cmp.Or(late, err); err == nil {
		got, err = sys.Rights(oob[:oobn])
	}
	if err == nil && n != lenSize+int(binary.BigEndian.Uint32(reply)) {
		err = io.ErrUnexpectedEOF
	}
	if err != nil {
		closeFDs(got)
		return 0, nil, fmt.Errorf("spawn daemon: %w", err)
	}
	pid, f, err := decodeReply(reply[lenSize:n])
	switch {
	case err == nil && f == nil && len(got) == 1:
		return pid, os.NewFile(uintptr(got[0]), "pidfd"), nil
	case err == nil && f != nil:
		err = f
	case err == nil:
		err = errReply
	}
	closeFDs(got)
	return 0, nil, err
}

// Close ends the connection.
func (c *Client) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	if c.conn == nil {
		return nil
	}
	err := c.conn.Close()
	c.conn = nil
	return err
}
