package fuse

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"

	"golang.org/x/sys/unix"
)

// Root is the node of the root directory.
const Root = 1

// lastRetrieve is the number of the Retrieve that ends ServeInline.
const lastRetrieve = 1<<62 - 2

// ServeInline reads one request after the other and calls handle in the goroutine that has read it, which is the
// fastest way to answer. A handler that is about to wait calls Request.Detach. Input is valid until the handler
// returns. ServeInline returns when the file system is gone or ctx has ended, and all handlers have returned; gone is
// called before it waits for these. The descriptor stays open.
func (c *Conn) ServeInline(ctx context.Context, handle func(*Request), gone func()) error {
	until := c.untilWoken
	if c.terms.Flags == 0 { // a device, which has nothing to retrieve
		until = c.until
	}
	done, err := until(ctx)
	if err != nil {
		return err
	}
	defer done()
	var wg sync.WaitGroup
	var failure error
	buf := c.newBuffer()
	var read func()
	next := func() { wg.Go(read) }
	read = func() {
		for {
			b, err := c.receive(buf)
			if err != nil {
				if !errors.Is(err, unix.ENODEV) {
					failure = fmt.Errorf("fuse: read: %w", err)
				}
				break
			}
			if r := c.request(b); r != nil && (r.Op != Retrieved || r.Unique != lastRetrieve) {
				r.detach = next
				handle(r)
				if r.detach == nil {
					return
				}
			}
		}
		c.end()
		gone()
	}
	next()
	wg.Wait()
	return failure
}

// untilWoken is until for a reader that sleeps in read(2) itself, which saves it a poll(2) for each request. Only a
// request wakes it there.
func (c *Conn) untilWoken(ctx context.Context) (done func(), err error) {
	c.await = func() bool { return ctx.Err() == nil }
	woken := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		_ = c.Retrieve(lastRetrieve, Root, 0, 0) // else the file system is gone, which wakes it, too
		close(woken)
	})
	return func() {
		if !stop() {
			<-woken
		}
	}, nil
}

// Detach lets another goroutine go on reading for ServeInline. Input is another slice afterwards.
func (r *Request) Detach() {
	if next := r.detach; next != nil {
		r.detach, r.Input = nil, bytes.Clone(r.Input)
		next()
	}
}
