package postcopy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/internal/wire"
)

// maxSpaces is how many processes of a pull may lack pages at a time. Each takes four descriptors of this daemon.
const maxSpaces = 1024

// Pull fetches what a process lacks, and its children.
type Pull struct {
	label
	recovered bool // an earlier daemon began it
	rescuer   *sys.Rescuer
	box       *keeper.Box
	s         *Service
	ctx       context.Context
	end       context.CancelCauseFunc

	readers sync.WaitGroup // one for each space
	closers sync.WaitGroup

	mu     sync.Mutex
	record *record // valid while there are spaces
	spaces []*space
	lost   bool
	fetch
}

// Memory is a process that is frozen and being restored.
type Memory struct {
	PID   int
	Uffd  int      // a new userfaultfd(2) of it, that does not block
	Areas []uint64 // starts and ends
	Pages []uint64 // of what it lacks of these
}

// Pull begins one, and takes the descriptor. What is touched comes from now on, and the rest after Pull.Runs. If the
// process is killed instead, the pull ends by itself.
func (s *Service) Pull(token Token, from id.Node, m Memory) (*Pull, error) {
	// A reader of /proc can keep an address space alive after execve(2).
	s.eachRecovered(token, func(p *Pull) { p.record.set(flagSuperseded) })
	err := sys.Userfault(m.Uffd).Begin() // before that it tells the runtime's poller of an error
	first, l := newSpace(os.NewFile(uintptr(m.Uffd), "userfaultfd")), label{token, from, int32(m.PID)}
	for a := range slices.Chunk(m.Areas, 2) {
		first.windows = append(first.windows, window{start: a[0], end: a[1], from: a[0]})
		err = cmp.Or(err, first.uffd.Register(a[0], a[1]))
	}
	if err != nil {
		_ = first.file.Close()
		return nil, fmt.Errorf("set up userfaultfd: %w", err)
	}
	kit, err := s.kits.take()
	if err != nil {
		_ = first.file.Close()
		return nil, err
	}
	wire.Append(kit.record.mem[:0], l)
	p := s.newPull(l, kit.record)
	p.spaces, p.rescuer = []*space{first}, kit.rescuer
	first.lacks, p.order = pagesOf(m.Pages)
	if err = p.store(); err == nil {
		err = p.keep(first)
	}
	if err != nil {
		p.close()
		return nil, err
	}
	p.start()
	return p, nil
}

// newPull takes the record.
func (s *Service) newPull(l label, rec *record) *Pull {
	p := &Pull{label: l, s: s, record: rec, idle: make(chan struct{}, 1), touched: touchedChunks{}}
	p.ctx, p.end = context.WithCancelCause(s.ctx)
	return p
}

func (p *Pull) start() {
	p.s.mu.Lock()
	p.s.pulls[p] = true
	p.s.publishIdle()
	p.s.mu.Unlock()
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, s := range p.spaces {
		p.listen(s)
	}
	p.s.tasks.Go(p.run)
}

// Runs says that the process does, or is about to. p may be nil.
func (p *Pull) Runs() {
	if p != nil {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.setRuns()
	}
}

// setRuns is Runs with p.mu held.
func (p *Pull) setRuns() {
	if p.runs = true; len(p.spaces) > 0 {
		p.record.set(flagRuns)
	}
	p.ask()
}

func (p *Pull) run() {
	p.fetchAll()
	if p.abandon() {
		p.regret()
	}
	for range retry.Until(p.s.ctx, 10*time.Millisecond, time.Second) { // for those that were killed, or not found
		p.mu.Lock()
		done := p.sweep()
		if p.mu.Unlock(); done {
			break
		}
	}
	p.close()
	p.s.mu.Lock()
	defer p.s.mu.Unlock()
	delete(p.s.pulls, p)
	p.s.publishIdle()
}

// close leaves what there still is on the shelf.
func (p *Pull) close() {
	p.end(nil)
	p.mu.Lock()
	for _, s := range p.spaces {
		p.drop(s)
	}
	p.spaces = nil
	p.mu.Unlock()
	p.closers.Wait()
	p.readers.Wait()
	p.unstore()
	p.record.close()
}

// abandon kills who lacks pages, and reports whether the source must be told of that.
func (p *Pull) abandon() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.lost && !p.sweep() {
		p.lost = true
		p.record.set(flagLost)
		p.s.c.Log.Error("killed a process because the rest of its memory is lost", "op", "migrate", "pid", p.PID,
			"killed", kill(int(p.PID), p.spaces), "err", context.Cause(p.ctx))
		p.serve()
	}
	return p.lost && !p.quiet()
}

// listen takes the messages of a space until it is dropped. mu is held, as for all that follows.
func (p *Pull) listen(s *space) {
	p.readers.Go(func() {
		raw, _ := s.file.SyscallConn() // it is not nil
		err := raw.Read(func(uintptr) bool {
			p.mu.Lock()
			defer p.mu.Unlock()
			p.read(s)
			p.serve()
			return false
		})
		p.mu.Lock()
		defer p.mu.Unlock()
		if slices.Contains(p.spaces, s) {
			p.end(fmt.Errorf("wait for its userfaultfd: %w", err))
		}
	})
}

// read takes those that there are.
func (p *Pull) read(s *space) {
	for slices.Contains(p.spaces, s) {
		m, err := p.record.receive(s)
		if err != nil {
			if !errors.Is(err, unix.EAGAIN) {
				p.end(fmt.Errorf("read its userfaultfd: %w", err))
			}
			return
		}
		if m.Event != sys.EventFork {
			if s.note(m); m.Event != sys.EventFault {
				p.addEvent(s, m)
			}
			continue
		}
		child := newSpace(os.NewFile(uintptr(uint32(m.Args[0])), "userfaultfd"))
		child.inherit(s)
		p.spaces = append(p.spaces, child)
		if err := p.keep(child); err != nil {
			p.end(err)
		}
		p.addEvent(s, m)
		p.listen(child)
		if p.sweep(); len(p.spaces) > maxSpaces {
			p.end(fmt.Errorf("more than %d of its children are waiting for pages", maxSpaces))
			return
		}
	}
}

// sweep drops the spaces that need nothing more, and reports whether all are. Before Runs, a complete space stays,
// so that the loan does too.
func (p *Pull) sweep() bool {
	p.spaces = slices.DeleteFunc(p.spaces, func(s *space) bool {
		err := s.uffd.State() // a fork that is not told yet may lack more
		done := errors.Is(err, unix.ESRCH) || err == nil && p.runs && len(s.lacks) == 0 && !s.unknown
		if done && s.box != nil {
			s.box.Drop()
		}
		if done {
			p.drop(s)
		}
		return done
	})
	return len(p.spaces) == 0
}

// drop closes the file of a space, which waits for its reader, which may wait for mu.
func (p *Pull) drop(s *space) {
	s.journal.close()
	p.closers.Go(func() { _ = s.file.Close() })
}
