package rexec

import (
	"errors"
	"os"
	"sync"
	"time"

	"ssi/internal/sys"

	"golang.org/x/sys/unix"
)

const (
	firstBuffer = 2 << 10 // most commands write little
	pipeSize    = 1 << 20 // for those that write much; fs.pipe-max-size is 1 MiB
)

// pump sends what the command writes to f, as frames of kind k, until all
// holders have closed it.
func (c *command) pump(k kind, f *os.File) {
	var once sync.Once
	drained := func() { once.Do(c.draining.done) }
	defer c.outputs.done()
	defer drained()
	if f == c.f.term {
		defer c.f.user.leave(true)
	}
	buf := make([]byte, headSize+firstBuffer)
	late := false
	for {
		n, err := c.readOutput(f, buf[headSize:], late)
		if n > 0 {
			buf = c.forward(k, f, buf, n)
		}
		switch {
		case err == nil:
		case errors.Is(err, os.ErrDeadlineExceeded): // the command ended
			open := c.drain(k, f, &buf) && (f != c.f.term || !c.f.user.leave(false))
			if late = open; open && k == kindStdout {
				c.held.Or(heldStdout)
			} else if open {
				c.held.Or(heldStderr)
			}
			drained()
			if !open || !c.awaitExited() || f.SetReadDeadline(time.Time{}) != nil {
				return
			}
		default: // the end; for a terminal EIO
			if late {
				c.write(frame(k))
			}
			return
		}
	}
}

// readOutput reads one; late says that the command has ended, and was told so.
func (c *command) readOutput(f *os.File, b []byte, late bool) (int, error) {
	if f != c.f.term {
		return f.Read(b)
	} else if late {
		return c.f.user.read(b, nil, c.done)
	}
	return c.f.user.read(b, c.ended, c.done)
}

// awaitExited waits until the end was told, so that what comes later follows it.
func (c *command) awaitExited() bool {
	select {
	case <-c.exited:
		return true
	case <-c.done:
		return false
	}
}

// forward sends the n bytes of buf and returns a buffer for the next: a bigger
// one if this one was filled.
func (c *command) forward(k kind, f *os.File, buf []byte, n int) []byte {
	putHead(buf, k, n)
	c.write(buf[:headSize+n])
	if n < len(buf)-headSize || n >= maxData {
		return buf
	}
	if len(buf) == headSize+firstBuffer {
		growPipe(f)
	}
	return make([]byte, headSize+min(4*n, maxData))
}

// growPipe gives a pipe room for much data; a terminal has no such size.
func growPipe(f *os.File) { _ = setPipe(f, pipeSize) }

// setPipe gives a pipe room for size bytes.
func setPipe(f *os.File, size int) error {
	return sys.Control(f, func(fd int) error {
		_, err := unix.FcntlInt(uintptr(fd), unix.F_SETPIPE_SZ, size)
		return err
	})
}

// drain sends what is in the pipe already, at most what fits in it, and reports
// whether others hold it open.
func (c *command) drain(k kind, f *os.File, buf *[]byte) (open bool) {
	for total := 0; total < pipeSize; {
		n := 0
		err := sys.Control(f, func(fd int) (err error) {
			if f == c.f.term {
				n, _, err = c.f.user.readNow(fd, (*buf)[headSize:])
			} else {
				n, err = sys.Read(fd, (*buf)[headSize:])
			}
			return err
		})
		if err != nil || n == 0 {
			return errors.Is(err, unix.EAGAIN)
		}
		total += n
		*buf = c.forward(k, f, *buf, n)
	}
	return true
}
