package ics

import (
	"bufio"
	"context"
	"errors"
	"os"
	"sync/atomic"
	"time"

	"ssi/internal/wire"
)

// restTime is how long nobody may read from a connection without calls; then its own
// goroutine does, to notice the end.
const restTime = 100 * time.Millisecond

// reading is how the answers of a connection are read. Who waits for one reads it itself, and
// those of others on the way: nobody has to be woken for it, which would cost more than all
// the rest of a short call. One goroutine reads at a time, who has the turn.
type reading struct {
	turn   chan struct{} // of capacity 1
	frames wire.Frames   // of who has the turn
	calls  atomic.Uint64 // that were begun
	kicked atomic.Bool   // the deadline of the connection may be in the past
	over   chan struct{} // closed by clientConn.end
}

func newReading(c *conn) *reading {
	r := &reading{turn: make(chan struct{}, 1), frames: wire.Frames{R: bufio.NewReaderSize(c, callReader)},
		over: make(chan struct{})}
	r.turn <- struct{}{}
	return r
}

// interrupt has who reads look whether it still should.
func (cc *clientConn) interrupt() {
	cc.reading.kicked.Store(true)
	_ = cc.out.SetReadDeadline(time.Unix(1, 0)) // it fails after the end only
}

// resume makes reading possible after an interrupt. What is to end the wait must be looked at
// after it.
func (cc *clientConn) resume() {
	if cc.reading.kicked.Swap(false) {
		_ = cc.out.SetReadDeadline(time.Time{})
	}
}

// readOne deals out one frame. It is for who has the turn; ok is false after an interrupt and
// at the end.
func (cc *clientConn) readOne() (ok bool) {
	b, err := cc.reading.frames.Next(maxFrame)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		cc.reading.kicked.Store(true) // it may have been set after a resume
		return false
	}
	if err == nil {
		err = cc.take(b)
	}
	if err != nil {
		cc.c.abort(lostError(cc.c, err))
		return false
	}
	return true
}

// await waits until something has come for cl. If the answer is quick, it does not call ctx.Done; see package lazy.
func (cc *clientConn) await(ctx context.Context, l *life, cl *call) error {
	select {
	case <-cc.reading.turn:
		cc.readFor(ctx, l, cl)
	default:
	}
	for len(cl.wake) == 0 {
		select {
		case <-cl.wake:
			return nil
		case <-cc.reading.turn:
			cc.readFor(ctx, l, cl)
		case <-ctx.Done():
			return contextError(ctx.Err(), cc.c.peer)
		case <-l.ctx.Done():
			return context.Cause(l.ctx)
		}
	}
	<-cl.wake // only this goroutine receives from it
	return nil
}

// readFor reads until something came for cl, or one of the others is done. It gives the turn back.
func (cc *clientConn) readFor(ctx context.Context, l *life, cl *call) {
	defer func() { cc.reading.turn <- struct{}{} }()
	var stops []func() bool
	watch := func() {
		if stops == nil {
			stops = []func() bool{context.AfterFunc(l.ctx, cc.interrupt), context.AfterFunc(ctx, cc.interrupt)}
		}
	}
	cc.resume()
	if d := cc.c.direct.Load(); d != nil { // its wait in the kernel is short, and needs no interrupt
		d.beforeWait = watch
		defer func() { d.beforeWait = nil }()
	} else {
		watch()
	}
	for len(cl.wake) == 0 && ctx.Err() == nil && l.ctx.Err() == nil && !closed(cc.reading.over) {
		if !cc.readOne() {
			cc.resume()
		}
	}
	for _, stop := range stops {
		stop()
	}
}

func closed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// rest reads whenever there were no calls for restTime, until the next answer, and returns at
// the end of the connection.
func (cc *clientConn) rest() {
	r := cc.reading
	t := time.NewTicker(restTime)
	defer t.Stop()
	for before := uint64(0); ; {
		select {
		case <-r.over:
			return
		case <-t.C:
		}
		if now := r.calls.Load(); now != before {
			before = now
			continue
		}
		select {
		case <-r.over:
			return
		case <-r.turn: // a caller that waits long keeps it, and notices the end too
		}
		t.Stop()
		cc.resume()
		for r.calls.Load() == before && !closed(r.over) {
			if !cc.readOne() {
				cc.resume()
			}
		}
		r.turn <- struct{}{}
		t.Reset(restTime)
	}
}
