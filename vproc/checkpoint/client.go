package checkpoint

import (
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/resume"
	"ssi/internal/sys"
	"ssi/internal/wire"
	"ssi/vproc/rexec/protocol"
)

// Frames between a command and rexecd, which gets the connection from the node daemon. protocol.KindError can replace
// any frame of rexecd.
//
// To save a job, rexecd sends FrameData and FrameComplete. The command answers FrameStored, and rexecd FrameDone.
// After FrameAbandoned, the job continues.
//
// To restart one, the command sends a byte with its standard streams, and then the file without frames. rexecd sends
// any number of FrameWarning, FrameRunning, and later FrameExited or FrameLeft.
const (
	FrameData      = protocol.KindStdout
	FrameComplete  = protocol.KindStdinEOF
	FrameStored    = protocol.KindContinue
	FrameAbandoned = protocol.KindError
	FrameDone      = protocol.KindContinued
	FrameWarning   = protocol.KindStderr // a line of text
	FrameRunning   = protocol.KindPlaced // a Running
	FrameExited    = protocol.KindExit   // the wait status of the main process (4 bytes)
	FrameLeft      = protocol.KindGone   // the job has migrated
)

// finishTimeout limits Client.Finish. After it, only an immediate repetition may be refused.
const finishTimeout = 5 * time.Second

// Running identifies a restarted job.
type Running struct {
	PID   int32 // of its main process
	Group int32 // of that process
}

// Client is the connection of api.ProcessCheckpoint or api.ProcessRestart.
type Client struct {
	conn        net.Conn
	in          protocol.FrameReader
	interrupted atomic.Bool
}

// NewClient returns a Client for a connection, which the caller must close.
func NewClient(conn net.Conn) *Client { return &Client{conn: conn, in: protocol.FrameReader{R: conn}} }

// next reads a frame of one of the given kinds. It has no deadline, because rexecd limits its own waits.
func (c *Client) next(kinds ...protocol.Kind) (protocol.Kind, []byte, error) {
	k, data, err := c.in.Next()
	if err != nil {
		return 0, nil, fmt.Errorf("the connection to rexecd has ended: %w", err)
	} else if f, bad := protocol.DecodeFailure(data); k == protocol.KindError && bad == nil {
		return 0, nil, f.Err
	} else if !slices.Contains(kinds, k) {
		return 0, nil, resume.ErrFrame
	}
	return k, data, nil
}

// Receive copies the image of a job, which stays frozen until Stored or until the connection closes.
func (c *Client) Receive(to io.Writer) error {
	for {
		k, data, err := c.next(FrameData, FrameComplete)
		if err != nil || k == FrameComplete {
			return err
		} else if _, err := to.Write(data); err != nil {
			return err
		}
	}
}

// Stored reports that the image is durable, and waits until the job continues or has been killed.
func (c *Client) Stored() error {
	_, _ = c.conn.Write(protocol.Frame(FrameStored)) // the read reports any error
	_, _, err := c.next(FrameDone)
	return err
}

// Finish ends a checkpoint, whether or not it has succeeded. It waits until the daemons have released the job, so that
// the job can be saved or migrated again at once. They then close the connection.
func (c *Client) Finish() {
	conn, ok := c.conn.(interface {
		syscall.Conn
		CloseRead() error
	})
	if !ok {
		return
	}
	// rexecd fails in its next write or read. A shutdown of both directions would set POLLHUP at once.
	_ = conn.CloseRead()
	_, _ = c.conn.Write(protocol.Frame(FrameAbandoned))
	_ = sys.Control(conn, func(fd int) (err error) {
		for err = unix.EINTR; errors.Is(err, unix.EINTR); {
			_, err = unix.Poll([]unix.PollFd{{Fd: int32(fd)}}, int(finishTimeout.Milliseconds()))
		}
		return err
	})
}

// Restart restarts an image with these standard streams, and calls warn with each warning.
func (c *Client) Restart(file io.Reader, streams [3]int, warn func(string)) (job Running, err error) {
	conn, ok := c.conn.(interface {
		WriteMsgUnix(b, oob []byte, addr *net.UnixAddr) (n, oobn int, err error)
	})
	if !ok {
		return job, errors.ErrUnsupported
	}
	if _, _, err := conn.WriteMsgUnix([]byte{0}, unix.UnixRights(streams[:]...), nil); err != nil {
		return job, err
	}
	var sender sync.WaitGroup
	var unreadable error
	sender.Go(func() {
		_, err := io.Copy(struct{ io.Writer }{c.conn}, struct{ io.Reader }{file})
		if _, ofConn := errors.AsType[*net.OpError](err); !ofConn {
			unreadable = err
		}
		protocol.CloseWrite(c.conn) // rexecd reports a truncation
	})
	k, data, err := c.next(FrameWarning, FrameRunning)
	for ; k == FrameWarning; k, data, err = c.next(FrameWarning, FrameRunning) {
		warn(string(data))
	}
	protocol.CloseWrite(c.conn) // ends the sender
	if sender.Wait(); err != nil && unreadable != nil {
		return job, unreadable
	} else if err != nil && c.interrupted.Load() {
		return job, errors.New("the restart was interrupted")
	} else if err == nil && !wire.Decode(data, &job) {
		err = resume.ErrFrame
	}
	return job, err
}

// Interrupt makes Restart fail, unless it has sent the whole image. It may be called at any time.
func (c *Client) Interrupt() {
	c.interrupted.Store(true)
	protocol.CloseWrite(c.conn)
}

// Wait waits until the main process of a restarted job exits. After an error the job may still be running.
func (c *Client) Wait() (status unix.WaitStatus, err error) {
	k, data, err := c.next(FrameExited, FrameLeft)
	if err == nil && k == FrameLeft {
		err = errors.New("the job has migrated to another node, where it continues")
	} else if err == nil && !wire.Decode(data, &status) {
		err = resume.ErrFrame
	}
	return status, err
}

// DataWriter sends what is written to it as FrameData.
type DataWriter struct{ To io.Writer }

func (w DataWriter) Write(b []byte) (n int, err error) {
	for part := range slices.Chunk(b, protocol.MaxData) {
		if _, err := w.To.Write(protocol.Frame(FrameData, part...)); err != nil {
			return n, err
		}
		n += len(part)
	}
	return n, nil
}
