package steer

import (
	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// A relay carries the bytes of a pipe in messages, so that a write of at most PIPE_BUF bytes stays in one piece, and a
// packet one. The kernel never divides such a write between two of its buffers, and a message is one buffer, or full
// ones: the other pipe takes it whole, or divides it where this one had.

// pipeBuffer is PIPE_BUF, the bytes of a buffer.
const pipeBuffer = 4096

// readPipe takes some messages from the near end; 0 is its end.
func (r *relay) readPipe() (int, error) {
	n := sys.Unread(r.near)
	switch {
	case n == 0 && sys.Events(r.near, unix.POLLIN) == unix.POLLHUP:
		return 0, nil
	case n == 0:
		return 0, unix.EAGAIN
	case n <= pipeBuffer:
		return r.readMessage(r.near, n)
	}
	if capacity, _ := unix.FcntlInt(uintptr(r.near), unix.F_GETPIPE_SZ, 0); n == capacity {
		return r.readMessage(r.near, min(n, maxMessage))
	}
	for taken := 0; taken < min(n, maxMessage); {
		size, err := unix.Splice(r.near, nil, r.sluice[1], nil, pipeBuffer, unix.SPLICE_F_NONBLOCK)
		if size > 0 {
			_, err = r.readMessage(r.sluice[0], int(size))
		}
		if err != nil || size == 0 {
			return taken, err
		}
		taken += int(size)
	}
	return n, nil
}

func (r *relay) readMessage(pipe, size int) (int, error) {
	n, err := unix.Read(pipe, r.out.room(lengthSize + size)[lengthSize:])
	if n > 0 {
		r.out.add(n, true)
	}
	return n, err
}

// openPipe makes a description of its own for an end of one, which need not block.
func openPipe(fd int, sub *Substitute) (int, error) {
	if sub.Writes {
		near, err := sys.OpenAgain(fd, unix.O_WRONLY|unix.O_NONBLOCK)
		if err == nil && sub.Packets {
			_ = writePackets(near) // it is a pipe
		}
		return near, err
	}
	near, err := sys.OpenAgain(fd, unix.O_RDONLY|unix.O_NONBLOCK)
	if err == nil && sys.Events(fd, 0) == unix.POLLHUP { // a fifo tells that only to who has seen a writer
		writer, _ := sys.OpenAgain(fd, unix.O_WRONLY|unix.O_NONBLOCK)
		_ = unix.Close(writer)
	}
	return near, err
}

// writePackets gives a writing end O_DIRECT: pipe(2).
func writePackets(fd int) error {
	_, err := unix.FcntlInt(uintptr(fd), unix.F_SETFL, unix.O_DIRECT|unix.O_NONBLOCK)
	return err
}
