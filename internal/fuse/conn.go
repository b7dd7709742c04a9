package fuse

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/internal/spin"
)

// Conn is the server's end of a mount or of a character device.
type Conn struct {
	// Forgotten, if it is set before Serve, is told how many of its lookups the kernel forgets of a node. Each Entry
	// with a node counts as one, and so does each in a Listing.
	Forgotten func(node, lookups uint64)

	f          *os.File
	fd         int
	readFD     int // the same, or a copy that untilWoken revokes
	terms      Terms
	ctx        context.Context // until the mount or device is gone
	end        context.CancelFunc
	interrupts interrupts
	await      func() bool // may wait for a request, and reports whether to go on

	handlerSpinner spin.Spinner // belongs to the handler of ServeInline that has not detached

	used chan struct{} // one for each buffer that is in use
	mu   sync.Mutex
	free [][]byte // the other buffers; the last used is used first: the processor still has it
}

// Adopt makes the server of a connection that another process served until now; agreed is what Terms told that one.
// It takes f.
func Adopt(f *os.File, agreed Terms) (*Conn, error) {
	fd := int(f.Fd()) // blocking: a reader is woken up fastest in read(2) itself
	if err := unix.SetNonblock(fd, false); err != nil {
		_ = f.Close()
		return nil, fmt.Errorf("fuse: %w", err)
	}
	c := &Conn{f: f, fd: fd, readFD: fd, terms: agreed,
		interrupts: interrupts{waiting: map[uint64]context.CancelFunc{}}}
	c.ctx, c.end = context.WithCancel(context.Background())
	return c, nil
}

// File is the descriptor, for keeping it.
func (c *Conn) File() *os.File { return c.f }

// Close ends the connection, unless others have the descriptor. It is for a Conn that is not served.
func (c *Conn) Close() error { return c.f.Close() }

// Serve reads requests in so many goroutines and calls handle for each, until the mount or device is gone; then it
// closes the descriptor. Of requests with Input, held may wait for their answers while others are read. With more,
// nothing is read until one is answered, not even an interrupt: a handler that would wait for long must not let so
// many wait. What another process received and did not answer must be asked for by Resend.
func (c *Conn) Serve(readers, held int, handle func(*Request)) error {
	c.used = make(chan struct{}, readers+held)
	errs := make(chan error, readers)
	for range readers {
		go func() {
			defer c.end() // others may wait for answers that never come
			errs <- c.read(handle)
		}()
	}
	var all []error
	for range readers {
		all = append(all, <-errs)
	}
	return errors.Join(append(all, c.f.Close())...)
}

// ServeUntil is Serve with one reader, which also returns when ctx ends. Unless others have the descriptor, all that
// is asked of the file system fails from then on.
func (c *Conn) ServeUntil(ctx context.Context, handle func(*Request)) error {
	done, err := c.until(ctx)
	if err != nil {
		return errors.Join(err, c.Close())
	}
	defer done()
	return c.Serve(1, 1, handle)
}

// until makes receive fail with ENODEV when ctx has ended, until done is called.
func (c *Conn) until(ctx context.Context) (done func(), err error) {
	if err := unix.SetNonblock(c.fd, true); err != nil {
		return nil, err
	}
	ended, stop, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	files := []unix.PollFd{{Fd: int32(c.fd), Events: unix.POLLIN}, {Fd: int32(ended.Fd())}}
	c.await = func() bool {
		_, _ = unix.Poll(files, -1) // else it reads in vain
		return ctx.Err() == nil
	}
	unwatch := context.AfterFunc(ctx, func() { _ = stop.Close() })
	return func() { _, _, _ = unwatch(), ended.Close(), stop.Close() }, nil
}

func (c *Conn) read(handle func(*Request)) error {
	buf := c.buffer()
	for buf != nil {
		b, err := c.receive(buf)
		switch {
		case err == nil:
		case errors.Is(err, unix.ENODEV): // unmounted
			return nil
		default:
			return fmt.Errorf("fuse: read: %w", err)
		}
		switch r := c.request(b); {
		case r == nil:
		case r.Input != nil:
			r.buf = buf
			handle(r)
			buf = c.buffer()
		default:
			handle(r)
		}
	}
	return nil
}

// request is what a message has for a handler; nil if it needs none.
func (c *Conn) request(b []byte) *Request {
	r, ok := parse(b, c.terms.Flags)
	r.conn = c
	switch {
	case r.Op == forget, r.Op == batchForget: // no reply
		if ok && c.Forgotten != nil {
			c.forget(r, b)
		}
	case r.Op == interrupt:
		f := fields(r.body[:])
		c.interrupts.interrupt(f.u64())
	case !ok:
		r.Error(unix.EIO)
	default:
		return r
	}
	return nil
}

// buffer waits for one that may be used. It is nil when there is nothing more to read.
func (c *Conn) buffer() []byte {
	select {
	case c.used <- struct{}{}:
	case <-c.ctx.Done():
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	last := len(c.free) - 1
	if last < 0 {
		return c.newBuffer()
	}
	buf := c.free[last]
	c.free = c.free[:last]
	return buf
}

// release takes a buffer back.
func (c *Conn) release(buf []byte) {
	c.mu.Lock()
	c.free = append(c.free, buf)
	c.mu.Unlock()
	<-c.used
}

// forget tells what the kernel forgets.
func (c *Conn) forget(r *Request, b []byte) {
	if r.Op == forget {
		f := fields(r.body[:])
		c.Forgotten(r.Node, f.u64())
		return
	}
	for f := fields(b[inHeaderLen+8:]); len(f) >= 16; {
		c.Forgotten(f.u64(), f.u64())
	}
}

// receive reads a message into buf.
func (c *Conn) receive(buf []byte) ([]byte, error) {
	for {
		if c.await != nil && !c.await() {
			return nil, unix.ENODEV
		}
		switch n, err := unix.Read(c.readFD, buf); {
		case err == unix.EINTR, err == unix.EAGAIN, err == unix.ENOENT:
			// ENOENT: it was interrupted before it was read
		case err == nil && n < inHeaderLen: // this is no connection to the kernel
			return nil, unix.EPROTO
		default:
			return buf[:max(n, 0)], err
		}
	}
}

// send sends a message.
func (c *Conn) send(m message) error {
	for {
		if _, err := unix.Write(c.fd, m); err != unix.EINTR {
			return err
		}
	}
}

// sendData sends a message that has more behind it, which is not copied.
func (c *Conn) sendData(m message, more []byte) error {
	for {
		if _, err := unix.Writev(c.fd, [][]byte{m, more}); err != unix.EINTR {
			return err
		}
	}
}
