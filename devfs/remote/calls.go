package remote

import (
	"context"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"
)

// Request says for whom something is done with a File. With its zero value, it is given up when its context ends.
type Request struct {
	// ID is the same for one that comes again after this role was killed; 0 if none does.
	ID uint64
	// Wait is whether a read or write waits until it can be done.
	Wait bool
	// Stays is asked now and then once the context has ended: whether to wait for what the device has done by then.
	Stays func() bool
}

const askTime = 100 * time.Millisecond

type call struct {
	head
	in, out []byte
	result  chan int64
}

// do makes a call, on one stream after the other until it has an answer.
func (f *File) do(ctx context.Context, r Request, c *call) (int, error) {
	if c.Op != opClose {
		select {
		case f.turns <- struct{}{}:
			defer func() { <-f.turns }()
		case <-ctx.Done():
			return 0, unix.EINTR
		}
	}
	if c.ID, c.result = r.ID, make(chan int64, 1); r.ID == 0 {
		c.ID = f.last.Add(1)
	}
	if r.Wait {
		c.Flags |= flagWait
	}
	for {
		f.mu.Lock()
		l, changed := f.link, f.changed
		f.mu.Unlock()
		if l != nil {
			if ret, answered := l.call(ctx, r, c); answered && ret < 0 {
				return 0, unix.Errno(min(-ret, 511)) // FUSE takes no more
			} else if answered {
				return int(ret), nil
			}
		}
		if err := f.awaitLink(ctx, r, changed); err != nil {
			return 0, err
		}
	}
}

// awaitLink waits for the next stream.
func (f *File) awaitLink(ctx context.Context, r Request, changed <-chan struct{}) error {
	signal, ask := ctx.Done(), (<-chan time.Time)(nil)
	for {
		select {
		case <-changed:
			return nil
		case <-f.done.Done():
			return unix.EIO
		case <-signal:
		case <-ask:
		}
		if r.Stays == nil || !r.Stays() || f.nodes.Life(f.node).Err() != nil {
			return unix.EINTR
		}
		signal, ask = nil, time.After(askTime)
	}
}

// call makes one on this stream, and has no answer if that breaks.
func (l *link) call(ctx context.Context, r Request, c *call) (ret int64, answered bool) {
	l.guard.Lock()
	l.calls[c.ID] = c
	l.guard.Unlock()
	l.send(c.head, c.in)
	signal, ask := ctx.Done(), (<-chan time.Time)(nil)
	for {
		select {
		case ret = <-c.result:
			return ret, true
		case <-l.broken:
			if len(c.result) > 0 {
				return <-c.result, true
			}
			return 0, false
		case <-signal:
			l.send(head{ID: c.ID, Op: opCancel}, nil)
			if r.Stays == nil && l.take(c.ID) != nil {
				return interrupted, true
			}
		case <-ask:
			if r.Stays != nil && !r.Stays() && l.take(c.ID) != nil {
				return interrupted, true
			}
		}
		signal, ask = nil, time.After(askTime)
	}
}

// Read reads MaxStream bytes at most of a device that is no disk.
func (f *File) Read(ctx context.Context, r Request, b []byte) (int, error) {
	n, err := f.do(ctx, r, &call{Op: opRead, Size: uint32(len(b)), out: b})
	return min(n, len(b)), err
}

// Write writes so many.
func (f *File) Write(ctx context.Context, r Request, b []byte) (int, error) {
	n, err := f.do(ctx, r, &call{Op: opWrite, in: b})
	return min(n, len(b)), err
}

// Control makes an ioctl that the class of the device has. out gets what that writes.
func (f *File) Control(ctx context.Context, r Request, c *Control, out []byte) (int, error) {
	return f.do(ctx, r, &call{Op: opControl, in: encode(c), out: out})
}

// Poll tells which of some events of poll(2) the device has; with r.Wait, once it has one.
func (f *File) Poll(ctx context.Context, r Request, events uint16) (uint16, error) {
	n, err := f.do(ctx, r, &call{Op: opPoll, Arg: int64(events)})
	return uint16(n), err
}

// ReadAt is pread(2) of a disk.
func (f *File) ReadAt(ctx context.Context, r Request, b []byte, offset int64) (int, error) {
	return f.inPieces(ctx, r, b, func(at int, piece []byte) *call {
		return &call{Op: opRead, Arg: offset + int64(at), Size: uint32(len(piece)), out: piece}
	})
}

// WriteAt is pwrite(2) of a disk; with sync the data is on the medium afterwards.
func (f *File) WriteAt(ctx context.Context, r Request, b []byte, offset int64, sync bool) (int, error) {
	var flags uint8
	if sync {
		flags = flagSync
	}
	return f.inPieces(ctx, r, b, func(at int, piece []byte) *call {
		return &call{Op: opWrite, Arg: offset + int64(at), Flags: flags, in: piece}
	})
}

// inPieces makes a call for each piece of b, all at once: so the disk and both ends of the link work side by side.
func (f *File) inPieces(ctx context.Context, r Request, b []byte, of func(at int, piece []byte) *call) (int, error) {
	const size = MaxDisk / 4
	r.ID = 0 // to do it twice does no harm
	pieces := slices.Collect(slices.Chunk(b, size))
	done, errs := make([]int, len(pieces)), make([]error, len(pieces))
	var wg sync.WaitGroup
	for i, piece := range pieces {
		do := func() { done[i], errs[i] = f.do(ctx, r, of(i*size, piece)) }
		if i == len(pieces)-1 {
			do()
		} else {
			wg.Go(do)
		}
	}
	wg.Wait()
	for i, piece := range pieces {
		if n := i*size + done[i]; done[i] < len(piece) && n > 0 {
			return n, nil
		} else if done[i] < len(piece) {
			return 0, errs[i]
		}
	}
	return len(b), nil
}

// Flush puts all that has been written to a disk on its medium.
func (f *File) Flush(ctx context.Context, r Request) error {
	_, err := f.do(ctx, r, &call{Op: opFlush})
	return err
}

// Trim tells a disk that some bytes are not needed any more.
func (f *File) Trim(ctx context.Context, offset int64, length uint32) error {
	_, err := f.do(ctx, Request{}, &call{Op: opTrim, Arg: offset, Size: length})
	return err
}

// Admit lets one more user have a disk that is open, if he could open it: of o the caller and the flags count. From
// then on it is open for writing, or exclusively, if he needs that, and the State is another.
func (f *File) Admit(ctx context.Context, o *Open) error {
	if _, err := f.do(ctx, Request{}, &call{Op: opAdmit, in: encode(o)}); err != nil {
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if flags := widen(f.open.Flags, o.Flags); flags != f.open.Flags {
		f.open = proto.CloneOf(f.open)
		f.open.Flags, f.open.Caller, f.open.ReadOnlyWillDo = flags, o.Caller, o.ReadOnlyWillDo
	}
	return nil
}
