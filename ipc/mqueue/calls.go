package mqueue

import (
	"context"
	"encoding/binary"
	"errors"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/gate"
	"ssi/internal/sys"
)

// askAgain is how long a caller waits without news of the home at most, and how late it notices that the clock is set.
const askAgain = time.Second

// operation is a call on a mirror, of which f is the caller's description.
type operation func(ctx context.Context, c *gate.Call, m *mirror, f *os.File) (int64, unix.Errno)

// onMirror answers the calls whose first argument is a mirror, and leaves the others to the kernel.
func (q *Queues) onMirror(op operation) func(context.Context, *gate.Call) {
	return func(ctx context.Context, c *gate.Call) {
		if !q.begun(ctx) {
			return
		}
		m := q.mirrorAt(c.TID, c.Int(0))
		if m == nil {
			return
		}
		f, err := c.File(c.Int(0)) // as the kernel does, keep it open while the call lasts
		if err != nil {
			return
		}
		defer func() { _ = f.Close() }()
		value, e := op(ctx, c, m, f)
		if e != 0 && ctx.Err() != nil { // it is for the next life of the role
			return
		}
		if c.Answer(value, e); c.Nr != nrAttributes {
			m.done(c.Seq)
		}
	}
}

// mirrorAt is the one that a descriptor of a thread is, or nil.
func (q *Queues) mirrorAt(tid int, fd int32) *mirror {
	st, err := statOf(tid, fd) // it may be a queue of this kernel, which must not be opened and closed
	if err != nil || st.Dev != q.device {
		return nil
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.byInode[st.Ino]
}

// send is mq_timedsend(2); the checks are in the order of ipc/mqueue.c.
func send(ctx context.Context, c *gate.Call, m *mirror, f *os.File) (int64, unix.Errno) {
	until, e := timeLimit(c)
	if e != 0 {
		return 0, e
	} else if uint32(c.Args[3]) >= maxPriority {
		return 0, unix.EINVAL
	}
	switch st, e := m.known(ctx); {
	case e != 0:
		return 0, e
	case st.Access == unix.O_RDONLY:
		return 0, unix.EBADF
	case c.Args[2] > uint64(st.MessageSize):
		return 0, unix.EMSGSIZE
	}
	r := &Request{Op: Op_SEND, Message: make([]byte, c.Args[2]), Priority: uint32(c.Args[3])}
	if e := c.Read(c.Args[1], r.Message); e != 0 {
		return 0, e
	}
	if who, ok := c.Caller(); ok {
		r.Who = &Who{Pid: who.PID, Uid: who.UID, Euid: who.UID}
	}
	if _, e = m.transfer(ctx, c, f, r, until); e == 0 && m.registered() != nil {
		m.settle(ctx) // its own signal is there when it returns
	}
	return 0, e
}

// receive is mq_timedreceive(2).
func receive(ctx context.Context, c *gate.Call, m *mirror, f *os.File) (int64, unix.Errno) {
	until, e := timeLimit(c)
	if e != 0 {
		return 0, e
	}
	switch st, e := m.known(ctx); {
	case e != 0:
		return 0, e
	case st.Access == unix.O_WRONLY:
		return 0, unix.EBADF
	case c.Args[2] < uint64(st.MessageSize):
		return 0, unix.EMSGSIZE
	}
	reply, e := m.transfer(ctx, c, f, &Request{Op: Op_RECEIVE}, until)
	if e == 0 && c.Args[3] != 0 {
		e = c.Write(c.Args[3], binary.NativeEndian.AppendUint32(nil, reply.Priority))
	}
	if e != 0 {
		return 0, e
	}
	return int64(len(reply.Message)), c.Write(c.Args[1], reply.Message)
}

// timeLimit is that of a send or a receive, by the real time; zero: there is none.
func timeLimit(c *gate.Call) (until time.Time, e unix.Errno) {
	b := make([]byte, 16)
	if c.Args[4] == 0 {
		return until, 0
	} else if e := c.Read(c.Args[4], b); e != 0 {
		return until, e
	} else if word(b, 0) < 0 || uint64(word(b, 1)) >= uint64(time.Second) {
		return until, unix.EINVAL
	}
	return time.Unix(min(word(b, 0), 1<<40), word(b, 1)), 0
}

// transfer makes a request until the queue is ready for it.
func (m *mirror) transfer(ctx context.Context, c *gate.Call, f *os.File, r *Request, until time.Time) (*Reply,
	unix.Errno) {
	r.Call = c.Seq
	reply, e := m.askFor(ctx, c, r)
	if e != unix.EAGAIN || flagsOf(f)&unix.O_NONBLOCK != 0 {
		return reply, e
	}
	who, _ := c.Caller()
	waiting, end, e := c.Wait(ctx, who.UID)
	if e != 0 {
		return nil, e
	}
	defer end()
	ready := (*State).writable
	if r.Op == Op_RECEIVE {
		ready = (*State).readable
		m.count(1)
		defer m.count(-1)
	}
	for {
		if e := m.wait(waiting, ready, until); e != 0 {
			return nil, e
		} else if !c.Waits() { // it was killed: the message is for another one
			return nil, unix.EINTR
		}
		r.Late = m.registered() != nil
		if reply, e = m.askFor(ctx, c, r); e != unix.EAGAIN {
			return reply, e
		}
	}
}

// askFor is like ask, but outlasts network outages for as long as c waits.
func (m *mirror) askFor(ctx context.Context, c *gate.Call, r *Request) (*Reply, unix.Errno) {
	outages := m.q.host.WatchOutages(m.home)
	for {
		if reply, e := m.ask(ctx, r); e != unix.EIO || !outages.Survived(ctx, c.Waits) {
			return reply, e
		}
	}
}

func (m *mirror) count(receivers int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.receivers += receivers; m.registration != nil {
		m.poke()
	}
}

// wait returns when another try is worth it, or with the error that ends the call.
func (m *mirror) wait(ctx context.Context, ready func(*State) bool, until time.Time) unix.Errno {
	pause := askAgain
	if !until.IsZero() {
		if pause = min(pause, time.Until(until)); pause <= 0 {
			return unix.ETIMEDOUT
		}
	}
	timer := time.NewTimer(pause)
	defer timer.Stop()
	for {
		st, lost, changed := m.look()
		switch {
		case errors.Is(context.Cause(ctx), gate.ErrInterrupted):
			return gate.RestartIfAsked
		case ctx.Err() != nil:
			return unix.EINTR
		case lost || ready(st):
			return 0
		}
		select {
		case <-changed:
		case <-ctx.Done():
		case <-timer.C:
			return 0
		}
	}
}

func flagsOf(f *os.File) (flags int) {
	_ = sys.Control(f, func(fd int) (err error) { // it is open
		flags, err = unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0)
		return err
	})
	return flags
}

// attributes is mq_getsetattr(2).
func attributes(ctx context.Context, c *gate.Call, m *mirror, f *os.File) (int64, unix.Errno) {
	set := make([]byte, attrSize)
	if c.Args[1] != 0 {
		if e := c.Read(c.Args[1], set); e != 0 {
			return 0, e
		} else if word(set, 0)&^unix.O_NONBLOCK != 0 {
			return 0, unix.EINVAL
		}
	}
	var old []byte
	if c.Args[2] != 0 {
		reply, e := m.ask(ctx, &Request{Op: Op_STAT})
		if e != 0 {
			return 0, e
		}
		st := reply.GetState()
		old, _ = binary.Append(nil, binary.NativeEndian, [attrSize / 8]int64{int64(flagsOf(f) & unix.O_NONBLOCK),
			st.GetMaxMessages(), st.GetMessageSize(), st.GetMessages()})
	}
	if c.Args[1] != 0 {
		_ = sys.Control(f, func(fd int) error { return unix.SetNonblock(fd, word(set, 0) != 0) }) // it is open
	}
	return 0, c.Write(c.Args[2], old)
}
