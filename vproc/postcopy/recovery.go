package postcopy

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"

	"ssi/internal/keeper"
	"ssi/internal/sys"
)

// Recover continues the loans and pulls that an earlier daemon left with PID 1, and has PID 1 keep those to come. It
// kills the processes whose state was not fully recorded. It must be called before Serve.
//
// A recovered pull on which Runs had not been called serves faults, but tells the source neither that it has finished
// nor that it has failed, until Resume. The process may therefore be restored again with a new Pull of the same token.
func (s *Service) Recover(keep *keeper.Client) (err error) {
	if s.records, err = keeper.NewShelf(); err != nil {
		return err
	}
	if s.shelf, err = keeper.NewShelf(); err != nil {
		return err
	}
	r := recovery{s: s}
	stored := errors.Join(keep.EachSet(pullsShelf, r.takePull), keep.EachSet(spacesShelf, r.takeSpace))
	for _, p := range r.pulls {
		r.err = errors.Join(r.err, p.rebuild())
	}
	// The old shelves stay valid until they are replaced. The old spaces may need a rescued file, so they go first.
	if stored == nil {
		stored = keep.PutShelf(spacesShelf, s.shelf)
	}
	if stored == nil {
		stored = keep.PutShelf(pullsShelf, s.records)
	}
	for _, p := range r.pulls {
		if stored != nil {
			p.unrecoverable(stored)
		}
		p.restart()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.publishIdle()
	return errors.Join(stored, r.err)
}

// Resume calls Runs on the recovered pulls of a token whose address space still exists. It ignores those that a later
// Pull has replaced.
func (s *Service) Resume(token Token) {
	s.eachRecovered(token, func(p *Pull) {
		if !p.record.has(flagSuperseded) {
			p.setRuns()
		}
	})
}

// eachRecovered calls f, with Pull.mu held, for each recovered pull of a token that has an address space.
func (s *Service) eachRecovered(token Token, f func(*Pull)) {
	var pulls []*Pull
	s.mu.Lock()
	for p := range s.pulls {
		if p.recovered && p.Token == token {
			pulls = append(pulls, p)
		}
	}
	s.mu.Unlock()
	for _, p := range pulls {
		if p.mu.Lock(); !p.sweep() {
			f(p)
		}
		p.mu.Unlock()
	}
}

// recovery collects the stored sets.
type recovery struct {
	s     *Service
	pulls []*storedPull
	err   error
}

// storedPull is a Pull that is being recovered.
type storedPull struct {
	*Pull
	rescued *os.File // the socket of the previous rescuer, or nil
	forked  *space   // the space whose fork event was received but not journalled, or nil
	damage  error    // why the transfer cannot continue
}

func readLabel(file *os.File) (l label) {
	_ = binary.Read(io.NewSectionReader(file, 0, pageSize), binary.BigEndian, &l) // written before it was stored
	return l
}

func sameFile(a, b *os.File) bool {
	x, errX := a.Stat()
	y, errY := b.Stat()
	return errX == nil && errY == nil && os.SameFile(x, y)
}

// pullOf takes the file of a record and returns its pull. Several pulls can have the same label.
func (r *recovery) pullOf(file *os.File) *storedPull {
	l := readLabel(file)
	for _, p := range r.pulls {
		if p.label == l && sameFile(p.record.file, file) {
			_ = file.Close()
			return p
		}
	}
	info, err := file.Stat()
	older := err == nil && info.Size() < recordSize // e6d5524d stores only the label
	rec, err := openRecord(file)
	if older {
		rec.set(flagRuns | flagLost)
	}
	p := &storedPull{Pull: r.s.newPull(l, rec), damage: err}
	p.recovered, p.runs = true, rec.has(flagRuns)
	r.pulls = append(r.pulls, p)
	return p
}

var errNotRecorded = errors.New("the daemon that fetched its memory has died without recording the transfer")

func (r *recovery) takePull(set []*os.File) { r.pullOf(set[0]).rescued = set[1] }

func (r *recovery) takeSpace(set []*os.File) {
	if l := readLabel(set[0]); l.PID == 0 {
		r.err = errors.Join(r.err, r.s.recoverLoan(l, set))
		return
	}
	defer keeper.CloseAll(set[2:])
	p, s := r.pullOf(set[0]), newSpace(set[1])
	p.spaces = append(p.spaces, s)
	position, err := int64(0), errNotRecorded
	if len(set) > 2 {
		position, err = s.replay(set[2])
	}
	switch m := p.record.pending(position); {
	case err != nil:
		p.damage = cmp.Or(p.damage, err)
	case m.Event == sys.EventFork:
		p.forked = s
	default:
		s.note(m)
	}
}

// rebuild completes the pull and puts it on the new shelves, with new journals.
func (p *storedPull) rebuild() (err error) {
	if p.forked != nil {
		p.damage = cmp.Or(p.damage, p.adoptChild())
	}
	_ = p.rescued.Close()
	if p.record.has(flagLost) {
		p.damage = cmp.Or(p.damage, errNotRecorded)
	}
	for _, s := range p.spaces {
		s.unknown = p.damage != nil
		err = errors.Join(err, p.keep(s))
	}
	p.damage = cmp.Or(p.damage, err)
	return errors.Join(err, p.store())
}

// adoptChild adds the space of the child that was being forked, unless the previous daemon stored it.
func (p *storedPull) adoptChild() error {
	file, err := sys.Rescued(p.rescued, Patience)
	if err != nil {
		return fmt.Errorf("the userfaultfd of a new child is lost, and that child may have read zeros: %w", err)
	}
	if slices.ContainsFunc(p.spaces, func(s *space) bool { return sameFile(s.file, file) }) {
		return file.Close()
	}
	child := newSpace(file)
	child.inherit(p.forked)
	p.spaces = append(p.spaces, child)
	return nil
}

// restart continues the transfer, or kills its processes.
func (p *storedPull) restart() {
	lacks := pages{}
	for _, s := range p.spaces {
		maps.Copy(lacks, s.lacks)
		_ = s.uffd.WakeAll() // the previous daemon may have read its faults
	}
	p.order = slices.Sorted(maps.Keys(lacks))
	if p.damage != nil {
		p.end(p.damage)
		p.abandon()
		p.lost = true // even if the previous daemon has killed them all
	}
	p.start()
}

// recoverLoan takes a stored set, and serves the loan until it ends. If the migration was not committed, the target
// returns it or stops asking for pages.
func (s *Service) recoverLoan(l label, set []*os.File) error {
	if len(set) < 3 { // e6d5524d has ended it
		keeper.CloseAll(set)
		return nil
	}
	loan, err := s.newLoan(l, set[0], set[1], set[2])
	s.tasks.Go(func() {
		defer loan.Close()
		if err := loan.Wait(); err != nil {
			s.c.Log.Warn("freed the memory of an interrupted migration", "op", "migrate", "peer", loan.to, "err", err)
		}
	})
	return err
}
