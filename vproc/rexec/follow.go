package rexec

import (
	"context"
	"sync"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/resume"
	"ssi/internal/wire"
)

// moveNews is what a caller hears of a move of its command to the next node; onward.go has the other side.
type moveNews struct {
	What  uint8
	Try   uint8   // of moveBegins
	Node  id.Node // of moveDone and moveHome, as Token
	Token [tokenSize]byte
}

// What a caller hears.
const (
	moveBegins = iota   // it is to answer, and to send nothing then
	moveStays           // it may go on
	moveDone            // it is to go on with the command on another node
	moveHome            // it is to become the process again
	moveBranch = 1 << 7 // with these two: an heir is to keep the link
)

// What becomes of the input when a process comes home.
const (
	inputLost  = iota // some is under way, and cannot be put back
	inputIdle         // none is, unless it waits there
	inputExact        // what the process has not read is still here
)

// following is what a caller has for the moves of its command. The goroutine of receive owns it.
type following struct {
	ctx     context.Context
	g       *sync.WaitGroup // of run
	in      *stdin
	keeping sync.WaitGroup // the goroutine of keep
	unread  [][]byte       // frames of input that have come back
	homing  bool           // as home
	end     chan func()    // tells the goroutine of hold what to do before others may send again; nil: there is none

	home bool // the process is about to take the place of this one; guarded by caller.wmu

	mu sync.Mutex // guards caller.conn, which changes while caller.wmu is held, too; a leaf
}

// link is what connects this caller with its command now.
func (s *caller) link() link {
	s.moves.mu.Lock()
	defer s.moves.mu.Unlock()
	return s.conn
}

// hear acts on a moveNews, and reports whether the command is on another node now.
func (s *caller) hear(data []byte) bool {
	var news moveNews
	f := &s.moves
	switch wire.Decode(data, &news); {
	case news.What == moveBegins && f.end == nil && s.o.Surrogate:
		f.end = make(chan func(), 1)
		end := f.end
		f.g.Go(func() { s.hold(news.Try, end) }) // who sends may wait for what this goroutine receives
	case f.end == nil:
	case news.What == moveStays:
		close(f.end)
		f.end = nil
	default:
		if news.What&moveBranch != 0 && s.held != nil {
			s.held.branch()
		}
		if news.What &^= moveBranch; s.held != nil {
			clear(s.held.unread[:])
		}
		s.relink(news)
		return news.What == moveDone
	}
	return false
}

// hold tells the command's side that all has been sent, and keeps it so until the move has ended.
func (s *caller) hold(try uint8, end <-chan func()) {
	s.wmu.Lock()
	defer s.wmu.Unlock()
	input := byte(inputLost)
	if s.credit.pause(true) {
		input = inputIdle
	}
	defer s.credit.pause(false)
	if s.moves.in.exact() {
		input = inputExact
	}
	if s.held != nil {
		s.write(frame(kindMoveAnswer, 1))
	}
	s.write(frame(kindMoveAnswer, try, input))
	select {
	case first, moved := <-end:
		if moved {
			first()
		}
	case <-s.leaving:
	}
}

// relink changes the link for one to the node where the command is now.
func (s *caller) relink(news moveNews) {
	f, next := &s.moves, lasting{&resume.Stream{}}
	_ = s.link().Close()
	f.keeping.Wait()
	f.mu.Lock()
	s.conn = next
	f.mu.Unlock()
	if closed(s.leaving) { // it has closed the one before
		_ = next.Close()
	}
	s.o.Node, s.request = news.Node, &api.ExecRequest{Token: news.Token[:]}
	s.opened.Store(true)
	s.credit.moved()
	unread := f.unread
	f.homing = news.What == moveHome
	s.self.note(func(p *progress) { p.Sent, p.Busy = 0, p.Busy+1 })
	if news.What == moveHome {
		unread = nil
		s.credit.close()
		f.in.stop()
	}
	f.end <- func() {
		f.home = news.What == moveHome
		for _, b := range unread {
			s.write(b)
		}
		s.self.note(func(p *progress) { p.Busy-- })
	}
	f.end, f.unread = nil, nil
	f.keeping.Go(func() {
		if news.What == moveHome { // to connect is to be replaced: the input must have been put back
			select {
			case <-f.in.done:
			case <-s.leaving:
			}
		}
		s.keep(f.ctx, next.Stream)
	})
}

// tellPlace tells the node where the command has arrived whether it has its terminal, and the size of that.
func (s *caller) tellPlace() {
	switch {
	case s.tty != nil:
		s.send(frame(kindTTYPlace, flag(!s.self.foreground(s.tty.f))))
	case s.term != nil && s.front:
		s.goOn(proc.NoSignal)
	case s.term != nil:
		s.goOn(proc.NoSignal | proc.InBackground)
	}
	s.sendSize()
}

// part ends the caller of a surrogate that is about to be its process again.
func (s *caller) part() {
	s.wmu.Lock()
	defer s.wmu.Unlock()
	if !s.moves.home {
		s.abandoned.Store(true)
		return
	}
	if s.write(frame(kindLeft)); s.tty != nil {
		s.tty.inherited = true
	}
}
