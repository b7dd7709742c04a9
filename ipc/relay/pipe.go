package relay

import (
	"cmp"
	"errors"
	"io"
	"os"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/usock"
	"ssi/ipc/relay/relaypb"
)

// pipe is one end of a pipe or a fifo. Each frame is what a sys.Sluice has read and is one write, so what was atomic
// stays so.
type pipe struct {
	*file
	link  *Link
	reads bool
	more  func(fd int) bool
	mark  int // see Loan

	logging sync.Mutex // held while bytes are in neither the pipe nor the log; acquired after file.used
	taken   uint64     // counts the bytes that log has read; guarded by logging

	pending [][]byte    // see End
	owing   atomic.Bool // pending, or a write that found no reader, is undelivered
	keep    func(Leftover)
	writer  func() (int, error)
	closing sync.Once
	left    Leftover
}

func newPipe(l *Link, e End) side {
	if e.More == nil {
		e.More = func(int) bool { return false }
	}
	_ = unix.SetNonblock(e.FD, true)
	p := &pipe{file: l.relay.newFile(e.FD), link: l, reads: isSource(e.FD), more: e.More, mark: -1,
		keep: e.Keep, writer: e.OpenWriter, left: Leftover{FD: -1}}
	if e.Pending != nil {
		p.setPending(e.Pending.Data)
	}
	return p
}

// isSource reports whether a link reads from a pipe. A migrated process may have left a fifo with O_RDWR.
func isSource(fd int) bool {
	flags, _ := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0) // -1 if it is closed
	return flags&unix.O_ACCMODE == unix.O_RDONLY || flags&unix.O_ACCMODE == unix.O_RDWR
}

func (p *pipe) produce() error {
	if !p.reads {
		return p.watch(func(fd int) error {
			if sys.Events(fd, 0)&unix.POLLERR == 0 || p.more(fd) {
				return unix.EAGAIN
			}
			return nil
		})
	}
	if p.link.resumable {
		data, err := p.link.journal.Unlogged()
		if err == nil && len(data) > 0 {
			err = p.link.sendData(data, nil)
		}
		if err != nil {
			return err
		}
		return p.passAll(p.log)
	}
	sluice, err := sys.Pipe(sys.PipeBuffer)
	if err != nil {
		return err
	}
	defer usock.CloseAll(sluice[:])
	return p.passAll(func() error { return p.pass(sluice) })
}

// passAll calls pass until the last writer has closed.
func (p *pipe) passAll(pass func() error) error {
	for more := true; more; {
		if err := pass(); errors.Is(err, io.EOF) {
			more = false
			p.use(func(fd int) { more = p.more(fd) })
		} else if err != nil {
			return err
		}
	}
	p.close() // so that the next writer waits for a reader
	return nil
}

// pass waits for something in the pipe, and sends what is there.
func (p *pipe) pass(sluice sys.Sluice) error {
	var b *buffer
	size := 0
	err := p.read(func(fd int) error {
		b = p.link.relay.pool.get()
		for waiting := min(sys.Unread(fd), chunk); size == 0 || size < waiting; {
			n, err := sluice.Read(fd, b[size+headerSize:][:chunk])
			switch {
			case n > 0:
				appendHeader(b[:size], frameData, n)
				size += headerSize + n
				continue
			case size > 0:
				return nil
			case err == nil:
				err = io.EOF
			}
			p.link.relay.pool.put(b)
			return err
		}
		return nil
	})
	if err != nil {
		return err
	}
	defer p.link.relay.pool.put(b)
	return p.link.send(b[:size])
}

// log is pass for a resumable link.
func (p *pipe) log() error {
	if err := p.link.awaitRoom(); err != nil {
		return err
	}
	size := 0
	defer func() {
		if size >= bulkSize {
			p.link.flushLater()
		} else {
			p.link.flush()
		}
	}()
	return p.read(func(fd int) error {
		p.logging.Lock()
		defer p.logging.Unlock()
		for more := true; more; {
			data, err := p.link.journal.ReadPipe(fd, headerSize)
			if len(data) == 0 && size > 0 {
				break
			} else if len(data) == 0 || err != nil {
				return cmp.Or(err, io.EOF)
			}
			if err := p.link.journal.Append(false, appendHeader(nil, frameData, len(data)), data); err != nil {
				return err
			}
			size, p.taken = size+headerSize+len(data), p.taken+uint64(len(data))
			more = size < chunk && (size >= bulkSize && p.ready(fd, unix.POLLIN, gatherTime) || sys.Unread(fd) > 0)
		}
		return nil
	})
}

func (p *pipe) deliver(data []byte, _ *relaypb.Control) error {
	data, _ = p.link.journal.Rest(data)
	err := p.write(func(fd int) error {
		for len(data) > 0 {
			n, err := p.link.journal.WritePipe(fd, data)
			if errors.Is(err, unix.EPIPE) { // the next reader may open before preserve looks
				p.owing.Store(true)
			}
			if err != nil {
				return err
			}
			data = data[n:]
		}
		return nil
	})
	if errors.Is(err, unix.EPIPE) || errors.Is(err, os.ErrClosed) {
		p.close()
		p.spill(data)
		return unix.EPIPE
	}
	return err
}

func (p *pipe) end()    { p.close() }
func (p *pipe) refuse() { p.close() }

// Writerless reports whether the end of a link is a pipe that has no writers, or is closed.
func (l *Link) Writerless() bool {
	p, is := l.joined().(*pipe)
	if is {
		p.use(func(fd int) { is = sys.Events(fd, 0)&unix.POLLHUP != 0 })
	}
	return is
}

// Full reports whether the end of a link is the writing end of a pipe that has no room.
func (l *Link) Full() (full bool) {
	if p, is := l.joined().(*pipe); is && !p.reads {
		p.use(func(fd int) { full = sys.Events(fd, unix.POLLOUT)&unix.POLLOUT == 0 })
	}
	return full
}
