package fuse

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/spin"
	"ssi/internal/sys"
)

// Root is the node of the root directory.
const Root = 1

// pollTime is how long ServeInline may poll for the next request. A program that calls in a loop needs up to half of
// that to wake up.
const pollTime = 80 * time.Microsecond

// ServeInline reads one request after the other and calls handle in the goroutine that has read it, which is the
// fastest way to answer. A handler that is about to wait calls Request.Detach. Input is valid until the handler
// returns. ServeInline returns when the file system is gone or ctx has ended, and all handlers have returned; gone is
// called before it waits for these. The descriptor stays open.
func (c *Conn) ServeInline(ctx context.Context, handle func(*Request), gone func()) error {
	until := c.untilWoken
	if c.terms.Flags == 0 { // devices come and go too often for a signal to all threads
		until = c.until
	}
	done, err := until(ctx)
	if err != nil {
		return err
	}
	defer done()
	var failure error
	var spinner spin.Spinner
	buf, release := c.residentBuffer()
	defer release()
	readers := &readerRelay{turn: make(chan struct{})}
	next := readers.next
	readers.read = func() {
		for {
			spinner.Readable(c.readFD, pollTime)
			b, err := c.receive(buf)
			if err != nil {
				if !errors.Is(err, unix.ENODEV) && ctx.Err() == nil {
					failure = fmt.Errorf("fuse: read: %w", err)
				}
				break
			}
			if r := c.request(b); r != nil {
				r.detach = next
				handle(r)
				if r.detach == nil {
					return
				}
			}
		}
		c.end()
		gone()
		close(readers.turn)
	}
	next()
	readers.wg.Wait()
	return failure
}

// untilWoken is until for a reader that sleeps in read(2) itself, which saves it a poll(2) for each request.
func (c *Conn) untilWoken(ctx context.Context) (done func(), err error) {
	fd, err := unix.FcntlInt(uintptr(c.fd), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("fuse: dup: %w", err)
	}
	c.readFD, c.await = fd, func() bool { return ctx.Err() == nil }
	woken := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		_ = sys.Revoke(fd) // else the next request wakes it
		close(woken)
	})
	return func() {
		if !stop() {
			<-woken
		}
		c.readFD, _ = c.fd, unix.Close(fd)
	}, nil
}

// Poll lets a handler of ServeInline poll for up to limit until done is closed, instead of detaching. It returns false
// as soon as another request is waiting, and at once if polling does not pay.
func (r *Request) Poll(limit time.Duration, done <-chan struct{}) (closed bool) {
	return r.detach != nil && r.conn.handlerSpinner.UntilYielding(limit, func() bool {
		select {
		case <-done:
			closed = true
		default:
		}
		return closed || sys.Events(r.conn.readFD, unix.POLLIN) != 0
	}) && closed
}

// Detach lets another goroutine go on reading for ServeInline. Input is another slice afterwards.
func (r *Request) Detach() {
	if next := r.detach; next != nil {
		r.detach, r.Input = nil, bytes.Clone(r.Input)
		next()
	}
}
