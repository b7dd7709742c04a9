package remote

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/cluster/iod"
	"ssi/internal/id"
	"ssi/internal/retry"
)

// closeTime is how long the other node has to close a device.
const closeTime = 5 * time.Second

// deathTime is longer than a cluster with a quorum takes to declare a node dead.
const deathTime = time.Minute

// File is a device of another node. Its methods are safe for concurrent use. Their errors are those of the device, or
// EIO once it is lost.
type File struct {
	nodes  Nodes
	node   id.Node
	Opened *Opened
	turns  chan struct{}
	last   atomic.Uint64 // ID of a request that has none of its own
	done   context.Context
	fail   context.CancelCauseFunc

	mu      sync.Mutex
	open    *Open
	link    *link
	changed chan struct{} // closed by the next link
}

// link is one stream of a File.
type link struct {
	sender
	broken chan struct{}

	guard sync.Mutex
	calls map[uint64]*call // whose answers have not begun to come
}

// Resume is a File that an earlier life of the role had. The caller must call Run.
func Resume(nodes Nodes, s *State) *File {
	f := &File{nodes: nodes, node: id.Node(s.Node), open: s.Open, Opened: s.Opened,
		turns: make(chan struct{}, maxCalls), changed: make(chan struct{})}
	f.last.Store(1<<62 | rand.Uint64N(1<<61)) // FUSE counts from 0
	f.done, f.fail = context.WithCancelCause(context.Background())
	return f
}

// Dial opens a device of a node. The caller must call Run.
func Dial(ctx context.Context, nodes Nodes, n id.Node, o *Open) (*File, error) {
	f := Resume(nodes, &State{Node: uint32(n), Open: o})
	l, opened, err := f.connect(ctx, o)
	if err != nil {
		return nil, err
	}
	f.link, f.Opened = l, opened
	return f, nil
}

// State is what Resume needs.
func (f *File) State() *State {
	f.mu.Lock()
	defer f.mu.Unlock()
	return &State{Node: uint32(f.node), Open: f.open, Opened: f.Opened}
}

// Err is why it is lost or closed, or nil.
func (f *File) Err() error { return context.Cause(f.done) }

// connect makes a stream. The error is an Errno if the other side has refused.
func (f *File) connect(ctx context.Context, o *Open) (*link, *Opened, error) {
	for range retry.Until(ctx, time.Millisecond, 200*time.Millisecond) {
		s, err := f.nodes.Open(ctx, f.node, streamOpen, nil)
		if err != nil {
			return nil, nil, errors.New(err.Error()) // the errno of a socket is not that of the device
		}
		l, opened := &link{Conn: s, broken: make(chan struct{}), calls: map[uint64]*call{}}, &Opened{}
		l.send(head{Op: opHello}, encode(o))
		stop := context.AfterFunc(ctx, func() {
			if o.Before == nil { // it may be opened nevertheless
				l.send(head{Op: opClose}, nil)
			}
			_ = s.Close()
		})
		err = readHello(s, opened)
		if !stop() {
			break
		} else if err == nil && opened.Errno == 0 {
			return l, opened, nil
		}
		if _ = s.Close(); opened.Errno != 0 {
			return nil, nil, unix.Errno(opened.Errno)
		}
	}
	return nil, nil, unix.EINTR
}

// Run reads the answers, and connects again when it must, until the device is closed or lost, or ctx ends. It returns
// why it is lost.
func (f *File) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(iod.WithCaller(ctx, func() bool { return f.Err() == nil }))
	defer cancel()
	defer context.AfterFunc(f.done, cancel)()
	for l := f.link; ; {
		if l != nil {
			f.receive(ctx, l)
		}
		var err error
		if l, err = f.reconnect(ctx); ctx.Err() != nil || f.Err() != nil {
			if l != nil {
				_ = l.Close()
			}
			return nil
		} else if err != nil {
			f.fail(err)
			return err
		}
		f.mu.Lock()
		close(f.changed)
		f.link, f.changed = l, make(chan struct{})
		f.mu.Unlock()
	}
}

// reconnect makes the next stream, within the time to wait for a node that has died.
func (f *File) reconnect(ctx context.Context) (l *link, err error) {
	o := proto.CloneOf(f.State().Open)
	o.Before = f.Opened
	var end time.Time
	// An attempt outlasts an outage. That time counts, because others may have used the disk since this node's death.
	latest := time.Now().Add(time.Duration(f.Opened.Wait) + deathTime)
	for range retry.Until(ctx, 50*time.Millisecond, 500*time.Millisecond) {
		if f.Err() != nil {
			break
		}
		l, _, err = f.connect(ctx, o)
		switch e, _ := errors.AsType[unix.Errno](err); {
		case err == nil:
			return l, nil
		case e == unix.ESTALE:
			return nil, errors.New("the device is no longer open on its node")
		case e == unix.EMEDIUMTYPE:
			return nil, errors.New("the device's node has restarted, and this name now refers to a different device")
		case e == unix.EBUSY:
			return nil, errors.New("the device's node has restarted, and the device is in use there")
		case end.IsZero():
			end = time.Now().Add(time.Duration(f.Opened.Wait))
		}
		if now := time.Now(); !now.Before(end) || now.After(latest) {
			break
		}
	}
	return nil, err
}

// receive hands out the answers until the stream breaks.
func (f *File) receive(ctx context.Context, l *link) {
	defer context.AfterFunc(ctx, func() { _ = l.Close() })()
	defer close(l.broken)
	defer func() { _ = l.Close() }()
	for {
		h, err := readHead(l)
		if err != nil {
			return
		}
		c := l.take(h.ID)
		switch {
		case c == nil: // given up
			_, err = io.CopyN(io.Discard, l, int64(h.Len))
		case int(h.Len) > len(c.out):
			err = fmt.Errorf("unexpected reply of %d bytes", h.Len)
		default:
			if _, err = io.ReadFull(l, c.out[:h.Len]); err == nil {
				c.result <- h.Arg
			}
		}
		if err != nil {
			return
		} else if c != nil && c.Op == opClose { // at once: the next stream would open it again
			f.fail(ErrClosed)
			return
		}
	}
}

func (l *link) take(id uint64) *call {
	l.guard.Lock()
	defer l.guard.Unlock()
	c := l.calls[id]
	delete(l.calls, id)
	return c
}

// Close closes the device. What is under way fails.
func (f *File) Close() {
	ctx, cancel := context.WithTimeout(context.Background(), closeTime)
	defer cancel()
	_, _ = f.do(ctx, Request{}, &call{Op: opClose}) // else its node closes it after orphanTime
	f.fail(ErrClosed)
}

// ErrClosed is the Err of a File after Close.
var ErrClosed = errors.New("the device is closed")
