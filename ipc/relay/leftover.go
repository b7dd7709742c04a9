package relay

import (
	"errors"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/ipc/relay/journal"
)

// Leftover is what a link has not delivered because its pipe had no reader. The other node stops sending when it
// learns of that, so the size is bounded by the buffers of the connection and End.Pending.
type Leftover struct {
	FD   int      // a writing end, which preserves the unread bytes in the pipe
	Data [][]byte // the writes that follow these bytes
	Lost bool     // undelivered bytes could not be preserved; FD may be -1

	journal *journal.Journal // keeps it for the next daemon; may be nil
}

// Close discards a Leftover, which may be nil.
func (l *Leftover) Close() {
	if l != nil {
		l.journal.Close()
		_ = unix.Close(l.FD)
		l.FD, l.Data, l.journal = -1, nil, nil
	}
}

// Persistent reports whether the next daemon would get the Leftover.
func (l *Leftover) Persistent() bool { return l.journal != nil }

// Lose discards Data and sets Lost.
func (l *Leftover) Lose() {
	if l.Data, l.Lost = nil, true; l.journal != nil {
		l.journal.End(true)
	}
}

// close closes the pipe, but preserves the bytes that a later link may deliver.
func (p *pipe) close() {
	p.closing.Do(func() {
		if p.keep != nil {
			p.use(p.preserve)
		}
		p.link.unstore(p.left.FD)
		p.file.close()
		if p.link.relay.migrates {
			_, p.mark = unix.Close(p.mark), -1
		}
	})
}

// preserve keeps a writing end of a source that is not at end-of-file, or of a sink that has no reader although the
// remote writers have not closed, or that has undelivered data.
func (p *pipe) preserve(fd int) {
	switch {
	case p.writer != nil && sys.Events(fd, unix.POLLIN) != unix.POLLHUP:
		if fd, err := p.writer(); err == nil {
			p.left.FD = fd
		}
	case p.owing.Load(), !p.link.closed.Load() && sys.Events(fd, 0)&unix.POLLERR != 0:
		p.left.FD, _ = unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0) // -1 on failure
	default:
		return
	}
	p.left.Lost = p.left.FD < 0 && (!p.reads || sys.Unread(fd) > 0)
}

// spill adds a write to the Leftover.
func (p *pipe) spill(data []byte) {
	if p.keep == nil || len(data) == 0 {
		return
	}
	p.left.Data = append(p.left.Data, slices.Clone(data))
	if p.link.resumable && p.link.journal.Spill(data) != nil {
		p.left.Lost = true
	}
}

func (p *pipe) setPending(writes [][]byte) {
	p.pending = writes
	p.owing.Store(len(writes) > 0)
}

// replay writes End.Pending. Like deliver, it fails with EPIPE if the readers have closed.
func (p *pipe) replay() (err error) {
	for _, data := range p.pending {
		if err = p.deliver(data, nil); err != nil && !errors.Is(err, unix.EPIPE) {
			break
		} else if p.link.resumable {
			p.link.journal.Replayed(data)
		}
	}
	p.setPending(nil)
	return err
}

// handOver passes the Leftover of a link that has ended to End.Keep, unless it is empty for good.
func (p *pipe) handOver() {
	p.close()
	// Writes to a source succeed for as long as it has any reading end.
	mayFill := p.reads && sys.Events(p.left.FD, 0)&unix.POLLERR == 0
	hasData := p.left.FD >= 0 && (mayFill || len(p.left.Data) > 0 || sys.Unread(p.left.FD) > 0)
	if !hasData && !p.left.Lost {
		p.left.Close()
		return
	}
	if p.left.journal != nil {
		p.left.journal.End(p.left.Lost)
	}
	p.keep(p.left)
}

// Exhausted reports whether a restored link had read its pipe to end-of-file. Only End.Joined may call it.
func (l *Link) Exhausted() bool {
	p, is := l.joined().(*pipe)
	return is && p.closed.Load() && p.left.FD < 0
}

// Unread returns the number of bytes in the pipe at the end of a link, and whether the link still has that pipe open.
func (l *Link) Unread() (n int, open bool) {
	if p, is := l.joined().(*pipe); is {
		open = p.use(func(fd int) { n = sys.Unread(fd) })
	}
	return n, open
}
