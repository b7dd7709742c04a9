package journal

import (
	"cmp"
	"errors"
	"runtime"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// ErrUnknown means that data may or may not have reached the program.
var ErrUnknown = errors.New("a helper process was killed while it wrote")

// Inbound is the state of the direction from the other node to the program.
type Inbound struct {
	Offset uint64     // in the other node's log, of the first frame that is not completely delivered
	Sender unix.Ucred // of the data at Offset
	Closed bool       // the last frame has been delivered

	writing method // of the write whose result is in writeResults
	begun   bool   // the current data has had a successful write, which may have been empty
	done    int64  // bytes of the current data that are written
	staged  int64  // bytes that were in the staging pipe when done was recorded
	held    int64  // 1 more than the slot of the held reply that is being sent instead of the current data
	queue   queue
}

type method uint8

const (
	notWriting method = iota
	byMessage
	byDeputy
)

// writeResults is written by the kernel or by a deputy.
type writeResults struct {
	message         sys.Mmsg
	started, result [8]byte
}

// Inbound returns the current state.
func (j *Journal) Inbound() Inbound {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.head.in.get()
}

func (j *Journal) update(change func(*Inbound)) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.head.in.update(change)
}

// Advance records that the current data has been delivered, together with a change.
func (j *Journal) Advance(change func(*Inbound)) {
	j.update(func(in *Inbound) {
		in.begun, in.done, in.staged = false, 0, 0
		change(in)
	})
}

// Rest returns the part of the current data that is not written yet, and whether any write of it has succeeded.
// On a nil Journal it returns data.
func (j *Journal) Rest(data []byte) (rest []byte, begun bool) {
	if j == nil {
		return data, false
	}
	in := j.Inbound()
	return data[min(int(in.done), len(data)):], in.begun
}

// Send is like sys.Sendmsg for the next part of the current data. A nil Journal records nothing.
func (j *Journal) Send(fd int, data, control, to []byte, flags int) (int, error) {
	if j == nil {
		return sys.Sendmsg(fd, data, control, to, flags)
	}
	m := &j.head.writes.message
	m.Len = -1
	j.update(func(in *Inbound) { in.writing = byMessage })
	err := m.Send(fd, data, control, to, flags)
	j.wrote(int64(m.Len))
	return int(max(m.Len, 0)), err
}

// WriteAs has a deputy make a call that writes the next part of the current data.
func (j *Journal) WriteAs(who sys.Identity, write sys.Call) (int, error) {
	runtime.LockOSThread() // else this thread might become a tracer, which waits for all of its children
	defer runtime.UnlockOSThread()
	w := &j.head.writes
	sys.StoreKept(w.started[:], sys.NotMade)
	sys.StoreKept(w.result[:], sys.NotMade)
	j.update(func(in *Inbound) { in.writing = byDeputy })
	calls := []sys.Call{sys.ContinueOrphan(), write}
	calls[0].Kept, calls[1].Kept = w.started[:], w.result[:]
	err := sys.Deputize(who, calls)
	if err = cmp.Or(j.deputyWrote(), err); err != nil {
		return 0, err
	} else if e := calls[1].Errno(); e != 0 {
		return 0, e
	}
	return int(calls[1].Ret), nil
}

func (j *Journal) deputyWrote() error {
	n := sys.LoadKept(j.head.writes.result[:])
	if n == sys.NotMade && sys.LoadKept(j.head.writes.started[:]) != sys.NotMade {
		return ErrUnknown
	}
	j.wrote(n)
	return nil
}

// wrote records the result of a write, which is negative for a failure.
func (j *Journal) wrote(n int64) {
	j.update(func(in *Inbound) {
		if in.writing = notWriting; n >= 0 && in.held != 0 {
			j.head.datagrams.held[in.held-1].order.Store(0)
		} else if n >= 0 {
			in.begun, in.done, in.staged = true, in.done+n, max(in.staged-n, 0)
		}
	})
}

// WritePipe is like write(2) on a non-blocking pipe for the rest of the current data. It must not be called again
// after an error other than EAGAIN. A nil Journal records nothing.
func (j *Journal) WritePipe(fd int, data []byte) (n int, err error) {
	if j == nil {
		return unix.Write(fd, data)
	}
	if j.Inbound().staged == 0 {
		// splice(2) never appends to a buffer, so 16 short lines would fill the pipe.
		if len(data) <= sys.PipeBuffer/2 && !j.head.packets && sys.Unread(fd) > 0 {
			n, err = j.WriteAs(sys.Identity{Self: true}, sys.Call{Nr: unix.SYS_WRITE,
				Args: [6]uint64{uint64(fd), 0, uint64(len(data))}, Mem: []sys.Memory{{Arg: 1, Data: data}}})
			if sys.LoadKept(j.head.writes.started[:]) != sys.NotMade { // else the node has no room for a process
				return n, err
			}
		}
		if n, err = unix.Write(j.stage[1], data); err != nil {
			return 0, err
		}
		j.update(func(in *Inbound) { in.staged = int64(n) })
	}
	if n, err = splice(j.stage[0], fd, nil, len(data)); err == nil {
		j.wrote(int64(n))
	}
	return n, err
}

// recoverWrite records the result of the previous daemon's last write.
func (j *Journal) recoverWrite() error {
	switch in := j.Inbound(); {
	case in.writing == byMessage:
		j.wrote(int64(j.head.writes.message.Len))
	case in.writing == byDeputy:
		return j.deputyWrote()
	case in.staged > 0:
		j.wrote(in.staged - int64(sys.Unread(j.stage[0])))
	case !j.head.source: // the staging pipe may have been filled, but nothing has left it
		_, _ = sys.Read(j.stage[0], make([]byte, sys.Unread(j.stage[0])))
	}
	return nil
}
