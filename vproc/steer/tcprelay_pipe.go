package steer

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"runtime"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

const (
	// stageSize is the default capacity of a pipe.
	stageSize = 16 * sys.PipeBuffer
	// maxPieces is IOV_MAX.
	maxPieces = 1024
)

// openStage creates the staging pipe. For a relay that reads the near end, it is a sys.Sluice.
func (r *tcpRelay) openStage() (err error) {
	var ends [2]int
	if r.in.over {
		ends, err = sys.Pipe(sys.PipeBuffer)
	} else if r.packets {
		err = unix.Pipe2(ends[:], unix.O_CLOEXEC|unix.O_NONBLOCK|unix.O_DIRECT)
	} else {
		err = unix.Pipe2(ends[:], unix.O_CLOEXEC|unix.O_NONBLOCK)
	}
	if err == nil {
		r.stage = ends
	}
	return err
}

// resumeStage accounts for what the previous daemon left in the staging pipe.
func (r *tcpRelay) resumeStage() {
	switch left := sys.Unread(r.stage[0]); {
	case r.in.staged > 0:
		r.unstage(r.in.staged - left)
	case left > 0 && !r.out.ended:
		_, _ = r.readMessage(r.stage[0], left) // sets r.failure
	case left > 0: // it was being filled
		_, _ = sys.Read(r.stage[0], make([]byte, left))
	}
}

func splice(from, to int, offset *int64, size int) (int, error) {
	for {
		if n, err := unix.Splice(from, nil, to, offset, size, unix.SPLICE_F_NONBLOCK); !errors.Is(err, unix.EINTR) {
			return int(max(n, 0)), err
		}
	}
}

// readPipe takes some messages from the near end. Each is a packet or what a sys.Sluice reads, so that a write of at
// most PIPE_BUF bytes stays in one piece.
func (r *tcpRelay) readPipe() error {
	read := func(pipe int, b []byte) (int, error) {
		if !r.packets || pipe != r.near {
			return r.readMessage(pipe, len(b))
		}
		n, err := splice(pipe, r.stage[1], nil, sys.PipeBuffer) // a direct splice would join packets
		if n == 0 {
			return 0, err
		}
		return r.readMessage(r.stage[0], n)
	}
	for taken, waiting := 0, sys.Unread(r.near); taken == 0 || taken < min(waiting, maxMessage); {
		var room []byte
		if room, r.failure = r.out.room(lengthSize + maxMessage); r.failure != nil {
			return r.failure
		}
		n, err := sys.Sluice(r.stage).ReadWith(read, r.near, room[lengthSize:])
		if n == 0 {
			return cmp.Or(err, io.EOF)
		}
		taken += n
	}
	return nil
}

// readMessage makes one message of up to size bytes that wait in the near end or the staging pipe.
func (r *tcpRelay) readMessage(pipe, size int) (int, error) {
	d, c := &r.out, callSplice
	if _, r.failure = d.room(lengthSize + size); r.failure != nil {
		return 0, r.failure
	}
	if pipe != r.near {
		c = callSpliceStaged
	}
	from := d.messageOffset()
	d.size = size
	d.begin(c)
	if r.complete(d); r.failure != nil || d.head.offset == from {
		return 0, cmp.Or[error](r.failure, unix.EAGAIN)
	}
	return int(d.head.offset - from), nil
}

// spliceMessage reads the rest of the current message. SIGKILL can interrupt splice(2) in the middle of one.
func (r *tcpRelay) spliceMessage(pipe int) {
	d := &r.out
	from := d.messageOffset()
	for end := from + int64(d.size); d.head.offset < end; {
		n, err := splice(pipe, r.journal, &d.head.offset, int(end-d.head.offset))
		if err != nil && !errors.Is(err, unix.EAGAIN) {
			r.failure = fmt.Errorf("read a pipe: %w", err)
		}
		if n == 0 {
			break
		}
	}
	if d.head.offset > from {
		d.add(int(d.head.offset-from), true)
	}
}

// batch returns pending messages that one write to an empty pipe does not divide more than separate writes would.
// more reports whether another whole message follows.
func (r *tcpRelay) batch() (pieces [][]byte, size int, more bool) {
	piece, rest, more := cutMessage(r.in.pending())
	for piece = piece[r.in.done:]; more; piece, rest, more = cutMessage(rest) {
		used := size % sys.PipeBuffer
		if size >= stageSize || len(pieces) == maxPieces || r.packets && size > 0 ||
			used > 0 && used+len(piece) > sys.PipeBuffer {
			break
		}
		pieces, size = append(pieces, piece), size+len(piece)
	}
	return pieces, size, more
}

// writePipe writes some pending messages to the near end. What remains in the staging pipe has not been written.
func (r *tcpRelay) writePipe() error {
	if d := &r.in; d.staged == 0 {
		pieces, size, more := r.batch()
		// splice(2) never appends to a pipe's last buffer, so 16 short lines would fill the pipe.
		if size <= sys.PipeBuffer/2 && !more && !r.packets && sys.Unread(r.near) > 0 {
			if made, err := r.writeByDeputy(slices.Concat(pieces...)); made {
				return err
			}
		}
		n, err := unix.Writev(r.stage[1], pieces)
		if n <= 0 {
			r.failure = fmt.Errorf("write to a staging pipe: %w", cmp.Or(err, io.ErrShortWrite))
			return r.failure
		}
		d.staged = n
		d.save()
	}
	n, err := splice(r.stage[0], r.near, nil, r.in.staged)
	r.unstage(n)
	return err
}

// unstage records that n bytes have left the staging pipe.
func (r *tcpRelay) unstage(n int) {
	if d := &r.in; n > 0 {
		d.staged -= n
		d.remove(n, true)
		d.save()
	}
}

// writeByDeputy calls write(2) in a process that outlives this one. made is false if there is no room for a process.
func (r *tcpRelay) writeByDeputy(data []byte) (made bool, err error) {
	runtime.LockOSThread() // else this thread might become a tracer, which waits for all of its children
	defer runtime.UnlockOSThread()
	head := r.in.head
	calls := []sys.Call{sys.ContinueOrphan(), {Nr: unix.SYS_WRITE,
		Args: [6]uint64{uint64(r.near), 0, uint64(len(data))}, Mem: []sys.Memory{{Arg: 1, Data: data}}}}
	calls[0].Kept, calls[1].Kept = head.started[:], head.result[:]
	r.in.begin(callDeputy)
	if err = sys.Deputize(sys.Identity{Self: true}, calls); err == nil && calls[1].Errno() != 0 {
		err = calls[1].Errno()
	}
	r.complete(&r.in)
	return sys.LoadKept(head.started[:]) != sys.NotMade, err
}

func (r *tcpRelay) deputyWrote() {
	if n := sys.LoadKept(r.in.head.result[:]); n >= 0 {
		r.in.remove(int(n), true)
	} else if n == sys.NotMade && sys.LoadKept(r.in.head.started[:]) != sys.NotMade {
		r.failure = fmt.Errorf("the result of a write is unknown: %w", sys.ErrDeputyLost)
	}
}
