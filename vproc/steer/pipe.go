package steer

import (
	"golang.org/x/sys/unix"

	"ssi/internal/special"
	"ssi/internal/sys"
)

// readPipe takes some messages from the near end; 0 is its end. Each is what a sys.Sluice reads, so that a write of at
// most PIPE_BUF bytes stays in one piece, and a packet one.
func (r *relay) readPipe() (taken int, err error) {
	for waiting := sys.Unread(r.near); taken == 0 || taken < min(waiting, maxMessage); {
		room := min((waiting-taken)/sys.PipeBuffer*sys.PipeBuffer+sys.PipeBuffer, maxMessage)
		n, err := r.sluice.Read(r.near, r.out.room(lengthSize + room)[lengthSize:][:room])
		if n <= 0 {
			return taken, err
		}
		r.out.add(n, true)
		taken += n
	}
	return taken, nil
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
	flags, _ := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0) // it is open
	near, err := sys.OpenAgain(fd, flags&unix.O_ACCMODE|unix.O_NONBLOCK)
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

// markFifo marks the near end if it is a fifo that is open for reading and writing.
func (r *relay) markFifo() error {
	flags, err := unix.FcntlInt(uintptr(r.near), unix.F_GETFL, 0)
	if err == nil && r.kind == 0 && flags&unix.O_ACCMODE == unix.O_RDWR {
		r.mark, err = special.MarkMoved(r.near)
	}
	return err
}
