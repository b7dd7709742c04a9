package steer

import (
	"context"
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/internal/usock"
)

// call is a system call that moves a relay's data and leaves its result in the journal. It is made between begin and
// complete. After a crash, the next daemon calls complete.
type call uint8

const (
	callNone         call = iota
	callReceive           // recvmmsg(2)
	callSend              // sendmmsg(2)
	callSplice            // splice(2) from the near end to the journal
	callSpliceStaged      // the same from the staging pipe
	callDeputy            // write(2) to the near end by a deputy
)

func (d *direction) begin(c call) {
	d.head.message.Len, d.head.offset, d.call = -1, d.messageOffset(), c
	sys.StoreKept(d.head.started[:], sys.NotMade)
	sys.StoreKept(d.head.result[:], sys.NotMade)
	d.save()
}

// messageOffset is the position in the journal for the data of a new message.
func (d *direction) messageOffset() int64 { return d.base + int64(d.end+lengthSize) }

// complete applies the result of a direction's call. It saves nothing after a failure, which the next daemon would
// therefore find again.
func (r *tcpRelay) complete(d *direction) {
	switch n := int(d.head.message.Len); {
	case d.call == callReceive && n >= 0:
		r.received(d, n)
	case d.call == callSend && n >= 0:
		d.remove(n, d == &r.in && r.messages())
	case d.call == callSplice:
		r.spliceMessage(r.near)
	case d.call == callSpliceStaged:
		r.spliceMessage(r.stage[0])
	case d.call == callDeputy:
		r.deputyWrote()
	}
	if r.failure == nil {
		d.call = callNone
		d.save()
	}
}

// resume waits for the last calls of the previous daemon, and applies their results.
func (r *tcpRelay) resume(ctx context.Context) error {
	for range retry.Until(ctx, time.Millisecond, 100*time.Millisecond) {
		if r.lockJournal() != nil {
			continue
		}
		r.complete(&r.in)
		if r.complete(&r.out); r.kind == 0 && r.failure == nil {
			r.resumeStage()
		}
		return nil
	}
	return ctx.Err()
}

// receive reads up to size bytes from a socket.
func (r *tcpRelay) receive(d *direction, fd, size int) error {
	room, err := d.room(lengthSize + size)
	if err != nil {
		r.failure = err
		return err
	}
	if d == &r.out && r.messages() {
		room = room[lengthSize:]
	}
	d.begin(callReceive)
	defer r.complete(d)
	receive := func() error { return d.head.message.Receive(fd, room[:size], nil, nil, unix.MSG_DONTWAIT) }
	// Unlike recvmsg(2), recvmmsg(2) returns and clears a socket's error before it returns queued data.
	if err = receive(); err != nil && !errors.Is(err, unix.EAGAIN) && receive() == nil {
		return nil
	}
	return err
}

func (r *tcpRelay) received(d *direction, n int) {
	message := d == &r.out && r.messages()
	switch _, _, flags := d.head.message.Received(); {
	case flags&(unix.MSG_CTRUNC|unix.MSG_TRUNC) != 0:
		r.failure = errors.New(
			"a descriptor was sent through the socket, or a long message while two processes were reading it")
	case n == 0 && (!message || sys.Events(r.near, unix.POLLRDHUP) != 0):
		d.ended = true
	default:
		d.add(n, message)
	}
}

// send writes the start of the pending data to a socket.
func (r *tcpRelay) send(d *direction, fd int, data []byte) error {
	d.begin(callSend)
	defer r.complete(d)
	return d.head.message.Send(fd, data, nil, nil, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
}

// afterRead ends a direction if its source has failed. It reports whether the read has moved something.
func (r *tcpRelay) afterRead(d *direction, err error) bool {
	if err != nil && !errors.Is(err, unix.EAGAIN) && r.failure == nil {
		d.ended = true
		d.save()
	}
	return err == nil && !d.ended && r.failure == nil
}

// afterWrite is like afterRead for the destination.
func (r *tcpRelay) afterWrite(d *direction, err error) bool {
	if err != nil && !errors.Is(err, unix.EAGAIN) && r.failure == nil {
		d.set(cursor{ended: true})
	}
	return err == nil && r.failure == nil
}

// The following methods do not block, and report whether they have moved something.

func (r *tcpRelay) readFar() bool {
	return !r.in.ended && r.failure == nil && r.afterRead(&r.in, r.receive(&r.in, r.far, chunk))
}

func (r *tcpRelay) writeFar() bool {
	data := r.out.pending()
	return len(data) > 0 && r.failure == nil && r.afterWrite(&r.out, r.send(&r.out, r.far, data))
}

func (r *tcpRelay) readNear() bool {
	switch {
	case r.out.ended || r.failure != nil:
		return false
	case r.kind == 0:
		return r.afterRead(&r.out, r.readPipe())
	case r.kind == unix.SOCK_STREAM:
		return r.afterRead(&r.out, r.receive(&r.out, r.near, chunk))
	}
	size, err := usock.NextSize(r.near)
	if err == nil {
		err = r.receive(&r.out, r.near, max(size, maxMessage))
	}
	return r.afterRead(&r.out, err)
}

func (r *tcpRelay) writeNear() bool {
	piece, whole := r.next()
	if !whole || r.failure != nil {
		return false
	} else if r.kind == 0 {
		return r.afterWrite(&r.in, r.writePipe())
	}
	err := r.send(&r.in, r.near, piece)
	if errors.Is(err, unix.EMSGSIZE) &&
		unix.SetsockoptInt(r.near, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, len(piece)) == nil {
		err = r.send(&r.in, r.near, piece)
	}
	return r.afterWrite(&r.in, err)
}

// next is what is to be written to the near end, if it is all there.
func (r *tcpRelay) next() (piece []byte, whole bool) {
	if piece = r.in.pending(); !r.messages() {
		return piece, len(piece) > 0
	}
	piece, _, whole = cutMessage(piece)
	return piece[r.in.done:], whole
}
