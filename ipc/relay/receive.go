package relay

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/usock"
	"ssi/ipc/relay/journal"
	"ssi/ipc/relay/relaypb"
)

// received is a message of a program, or a piece of its stream.
type received struct {
	heard
	buffer *buffer // nil if data is in the journal
	data   []byte
	from   string
}

// A readLimit returns the size of the next read from a socket, and whether that may get descriptors. It may overwrite
// room.
type readLimit func(fd int, room []byte) (size int, files bool, _ error)

func streamLimit(int, []byte) (int, bool, error) { return chunk, false, nil }

func localStreamLimit(fd int, room []byte) (int, bool, error) {
	return usock.NextPiece(fd, room[:chunk])
}

func packetLimit(fd int, room []byte) (int, bool, error) {
	size, files, err := usock.NextMessage(fd)
	for i := 0; i < min(size, len(room)); i += smallSize {
		room[i] = 0 // a page fault can fail after SIGKILL, and the kernel would then discard the packet
	}
	return min(max(size, len(room)), maxDatagram), files, err
}

// receive waits for a message. The caller gives it to forward.
func (l *Link) receive(f *file, limit readLimit) (m received, err error) {
	if m, ok, err := l.unlogged(); ok {
		return m, err
	}
	if err := l.awaitRoom(); err != nil {
		return m, err
	}
	err = f.read(func(fd int) (err error) {
		// These errors mean that the program has closed without reading everything. What it has sent may follow,
		// because recvmmsg(2) reports a pending error first.
		if m, err = l.read(fd, limit); errors.Is(err, unix.ECONNRESET) || errors.Is(err, unix.EPIPE) {
			m, err = l.read(fd, limit)
		}
		return err
	})
	return m, err
}

// read reads a message without waiting.
func (l *Link) read(fd int, limit readLimit) (m received, err error) {
	var got journal.Message
	if l.resumable {
		closeAll(&l.peeked)
		got, err = l.journal.Receive(fd, func(room []byte) (int, error) {
			size, files, err := limit(fd, room)
			if err == nil && files {
				err = l.peekFiles(fd)
			}
			return size, err
		})
	} else {
		m.buffer = l.relay.pool.get()
		got, err = readInto(m.buffer, fd, limit)
	}
	if err == nil {
		m.heard, m.data, m.from, err = hear(got.Control), got.Data, got.From, truncated(got)
	}
	if err != nil {
		usock.CloseAll(m.files)
		l.relay.pool.put(m.buffer)
	}
	return m, err
}

// readInto is journal.Receive for a link that has no journal.
func readInto(b *buffer, fd int, limit readLimit) (m journal.Message, err error) {
	control, data := b[:journal.ControlSize], b[journal.ControlSize:]
	size, _, err := limit(fd, data)
	if err != nil {
		return m, err
	} else if size > len(data) {
		data = make([]byte, size)
	}
	got, err := sys.RecvmsgUnix(fd, data[:size], control, unix.MSG_DONTWAIT|unix.MSG_CMSG_CLOEXEC)
	if err != nil {
		return m, err
	}
	return journal.Message{Data: data[:got.Size], Control: control[:got.ControlSize], Flags: got.Flags,
		From: usock.NameIn(got.Sender)}, nil
}

func truncated(m journal.Message) error {
	if m.Flags&unix.MSG_TRUNC != 0 {
		return refusal{fmt.Errorf("a message has more than %d bytes", len(m.Data))}
	} else if m.Flags&unix.MSG_CTRUNC != 0 {
		return refusal{errors.New("no room to receive the passed descriptors")}
	}
	return nil
}

// forward sends a message to the other node.
func (l *Link) forward(m received, with *relaypb.Control) (err error) {
	defer l.relay.pool.put(m.buffer)
	defer closeAll(&l.peeked)
	if len(m.files) > 0 {
		if with == nil {
			with = &relaypb.Control{}
		}
		if with.Files, err = l.describe(m.files); err != nil {
			return refusal{fmt.Errorf("process %d sent a descriptor that cannot be passed to another node: %w",
				m.sender.Pid, err)}
		}
	}
	return l.sendData(m.data, with)
}
