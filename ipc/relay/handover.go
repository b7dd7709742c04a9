package relay

import (
	"cmp"
	"errors"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/usock"
	"ssi/ipc/relay/journal"
	"ssi/ipc/relay/relaypb"
)

// A Handover has the journal of a movable end, and a copy of what waits in its pipe or socket. Nothing is consumed,
// so an aborted migration leaves the link as it was.

func handoverOf(s journal.State) *relaypb.Handover {
	return &relaypb.Handover{Acked: s.Acked, Log: s.Log, Finished: s.Finished, Delivered: s.Delivered, Done: s.Done,
		Begun: s.Begun, Sender: senderToWire(s.Sender)}
}

func stateOf(h *relaypb.Handover) journal.State {
	who := identityFromWire(h.Sender)
	return journal.State{Acked: h.Acked, Log: h.Log, Finished: h.Finished, Delivered: h.Delivered,
		Done: max(h.Done, 0), Begun: h.Begun,
		Sender: unix.Ucred{Pid: int32(who.PID), Uid: who.UID, Gid: who.GID}}
}

// peekQueues adds what waits between the link's end and the program's end.
func peekQueues(h *relaypb.Handover, kind, end, program int) (err error) {
	switch {
	case kind == 0 && isSource(end):
		h.Output, err = peekPipe(end)
	case kind == 0:
		h.Input, err = peekPipe(program)
	default:
		h.ReadShut = sys.Events(program, unix.POLLRDHUP)&unix.POLLRDHUP != 0
		h.WriteShut = sys.Events(end, unix.POLLRDHUP)&unix.POLLRDHUP != 0
		if h.Input, err = peekSocket(program); err == nil {
			h.Output, err = peekSocket(end)
		}
	}
	return err
}

// peekPipe returns the contents of a pipe, divided so that no atomic write and no packet is.
func peekPipe(fd int) (pieces []*relaypb.Piece, _ error) {
	size := sys.Unread(fd)
	if size == 0 {
		return nil, nil
	}
	capacity, err := unix.FcntlInt(uintptr(fd), unix.F_GETPIPE_SZ, 0)
	if err != nil {
		return nil, err
	}
	copied, err := sys.Pipe(capacity)
	if err != nil {
		return nil, err
	}
	defer usock.CloseAll(copied[:])
	sluice, err := sys.Pipe(sys.PipeBuffer)
	if err != nil {
		return nil, err
	}
	defer usock.CloseAll(sluice[:])
	if _, err := unix.Tee(fd, copied[1], size, unix.SPLICE_F_NONBLOCK); err != nil {
		return nil, err
	}
	for rest := make([]byte, size); len(rest) > 0; {
		n, err := sys.Sluice(sluice).Read(copied[0], rest)
		if err != nil {
			return nil, err
		}
		pieces, rest = append(pieces, &relaypb.Piece{Data: rest[:n]}), rest[n:]
	}
	return pieces, nil
}

func peekSocket(fd int) (pieces []*relaypb.Piece, _ error) {
	messages, err := usock.Peek(fd)
	for _, m := range messages {
		piece := &relaypb.Piece{Data: m.Data}
		if m.Sender != nil {
			piece.Sender = senderToWire(*m.Sender)
		}
		if usock.CloseAll(m.Files); len(m.Files) > 0 {
			err = cmp.Or(err, ErrBusy)
		}
		pieces = append(pieces, piece)
	}
	return pieces, err
}

// refill puts what peekQueues has found into a new pipe or socket pair.
func refill(h *relaypb.Handover, kind, end, program int) error {
	if kind == 0 {
		return cmp.Or(fillPipe(end, h.Input), fillPipe(program, h.Output))
	}
	err := cmp.Or(unix.SetsockoptInt(end, unix.SOL_SOCKET, unix.SO_PASSCRED, 1), fillSocket(end, h.Input),
		fillSocket(program, h.Output))
	if err == nil && h.ReadShut {
		err = unix.Shutdown(end, unix.SHUT_WR)
	}
	if err == nil && h.WriteShut {
		err = unix.Shutdown(end, unix.SHUT_RD)
	}
	return err
}

// fillPipe writes to a pipe that does not block.
func fillPipe(fd int, pieces []*relaypb.Piece) error {
	for _, p := range pieces {
		for data := p.Data; len(data) > 0; {
			n, err := unix.Write(fd, data)
			if errors.Is(err, unix.EAGAIN) { // splice(2) can put more than a page into a buffer
				capacity, _ := unix.FcntlInt(uintptr(fd), unix.F_GETPIPE_SZ, 0) // it is a pipe
				_, err = unix.FcntlInt(uintptr(fd), unix.F_SETPIPE_SZ, 2*capacity)
			}
			if err != nil {
				return err
			}
			data = data[max(n, 0):]
		}
	}
	return nil
}

// fillSocket sends each piece in the name of its sender, regardless of the socket's buffer size.
func fillSocket(fd int, pieces []*relaypb.Piece) error {
	if len(pieces) == 0 {
		return nil
	}
	const room = 1 << 29
	size, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUF)
	if err = cmp.Or(err, unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, room)); err != nil {
		return err
	}
	v := voice{direct: true}
	for _, p := range pieces {
		v.become(p.Sender)
		for data, more := p.Data, true; more; more = len(data) > 0 {
			n, err := v.send(nil, fd, data, nil, "")
			if err != nil {
				return err
			}
			data = data[n:]
		}
	}
	return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, size/2) // the kernel doubles it: socket(7)
}
