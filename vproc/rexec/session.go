package rexec

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/proc"
	"ssi/internal/pty"
	"ssi/internal/resume"
	"ssi/internal/sys"
	"ssi/internal/wire"
	"ssi/vproc/usage"
)

// caller is this process's side of a command that runs. The goroutine of run
// owns it, and waits for the others: receive, stdin.send, keep and those of follow.go.
type caller struct {
	o       *Options
	self    self
	conn    link             // see link
	request *api.ExecRequest // of a lasting link, as its opened
	opened  atomic.Bool      // the command's side has answered
	heir    bool             // this process goes on for one that has ended, see linger
	held    *held            // self, if it is that
	wanted  chan struct{}    // if set, input is sent only when this says so; of capacity 1
	before  progress         // of the caller that this one goes on for
	stdin   *os.File         // nil: Options.Stdin is none
	stdout  *os.File
	stderr  *os.File
	term    *screen    // nil: the command has no terminal
	tty     *callerTTY // nil: it has none, or term
	number  byte       // with a terminal: of the last kindContinue that made a stopped command go on
	front   bool       // where the command was told to be: in the foreground of its terminal

	moves     following
	wmu       sync.Mutex           // writes to conn
	placed    bool                 // the command has this process's PID, parent, process group and session
	ignored   map[unix.Signal]bool // what this process ignored at first; of a surrogate
	woken     bool                 // it was continued since the last stop of the command
	jobStop   bool                 // the terminal has stopped this process's group; the command may follow
	credit    *credit
	events    chan event
	leaving   chan struct{} // closed when run ends
	cont      chan struct{} // SIGCONT came; of capacity 1
	reading   chan struct{} // tells receive to go on after the end of a command whose outputs are held
	unheard   *event        // was taken from events, and is the next one
	abandoned atomic.Bool   // others may have its streams by now: it is killed, or the next daemon goes on
	stopped   int           // stops of the command that this process caused: not to be followed again
}

// event is what the command's side tells the goroutine of run.
type event struct {
	kind   kind
	sig    unix.Signal // kindStopped: by this
	number byte        // kindStopped: with a terminal the last kindContinue before it, else the stop's own
	status ExitStatus
	held   byte  // kindExit: outputs that descendants of the command hold: heldStdout, heldStderr
	err    error // kindError: why it ended
}

func newCaller(o *Options) *caller {
	s := &caller{o: o, credit: newCredit(), events: make(chan event, 1), leaving: make(chan struct{}),
		reading: make(chan struct{}), cont: make(chan struct{}, 1)}
	s.self = own{s}
	s.stdin, _ = o.Stdin.(*os.File)
	s.stdout, _ = o.Stdout.(*os.File)
	s.stderr, _ = o.Stderr.(*os.File)
	if s.stdin != nil && isNull(s.stdin) {
		s.stdin = nil
	}
	if s.stdin == nil { // also a nil *os.File
		if _, is := o.Stdin.(*os.File); is {
			o.Stdin = nil
		}
	}
	return s
}

// isNull reports whether f is /dev/null.
func isNull(f *os.File) bool {
	info, err := f.Stat()
	if err != nil || info.Mode()&os.ModeCharDevice == 0 {
		return false
	}
	st, ok := info.Sys().(*syscall.Stat_t)
	return ok && st.Rdev == unix.Mkdev(1, 3)
}

// run relays until the command has ended.
func (s *caller) run(ctx context.Context) (ExitStatus, error) {
	in, err := newStdin(stdinConfig{
		reader: s.o.Stdin, file: s.stdin, term: s.term, credit: s.credit, before: s.before,
		wanted: s.wanted, leaving: s.leaving, write: s.send, abandoned: s.abandoned.Load,
		foreground: s.self.foreground, asUser: s.self.asUser, note: s.self.note,
	})
	if err != nil {
		_ = s.conn.Close()
		return ExitStatus{Code: 255}, err
	}
	signals, stopSignals, err := s.catchSignals()
	if err != nil {
		_ = s.conn.Close()
		in.stop()
		return ExitStatus{Code: 255}, err
	}
	defer stopSignals()
	if s.term != nil {
		s.place(false)
		defer s.term.restore()
	}
	var g sync.WaitGroup
	if s.tty != nil {
		g.Go(func() { s.tty.watch(s.leaving) })
	}
	g.Go(in.send)
	ctx, cancel := context.WithCancelCause(ctx)
	s.moves.ctx, s.moves.g, s.moves.in = ctx, &g, in
	if l, ok := s.conn.(lasting); ok {
		s.moves.keeping.Go(func() { s.keep(ctx, l.Stream) })
	}
	g.Go(func() { s.self.asUser(s.receive) })
	defer s.moves.keeping.Wait()
	defer func() {
		cancel(nil)
		close(s.leaving)
		_ = s.link().Close()
		s.credit.close()
		in.stop()
		if s.tty != nil {
			s.tty.close()
		}
		g.Wait()
	}()
	if s.held != nil && s.held.Moved {
		s.held.tellChildren(s.held.Children)
	}
	return s.loop(ctx, signals)
}

// lookTime is how often a caller in the background looks whether it came to the
// foreground.
const lookTime = 200 * time.Millisecond

func (s *caller) loop(ctx context.Context, signals <-chan sys.Siginfo) (ExitStatus, error) {
	look := time.NewTimer(lookTime)
	defer look.Stop()
	var moved chan struct{}
	if s.term != nil {
		moved = s.term.moved
	}
	result := (*event)(nil)
	for {
		if s.term == nil || s.front { // who has the terminal loses it by a stop only
			look.Stop()
		} else {
			look.Reset(lookTime)
		}
		events := s.events
		if s.unheard != nil {
			events = make(chan event, 1)
			events <- *s.unheard
		}
		select {
		case e := <-events:
			s.unheard = nil
			switch {
			case e.kind == kindPlaced:
				s.placed = true
			case e.kind == kindMoveNews:
				s.tellPlace()
			case e.kind == kindStopped && s.stopped > 0:
				s.stopped--
			case e.kind == kindStopped && s.term != nil && e.number != s.number: // it was told to go on since
			case e.kind == kindStopped:
				s.follow(e)
			case e.kind == kindContinued:
				s.send(frame(kindAwake))
			case e.kind == kindExit:
				if e.held != 0 && s.self.linger(e.held) || !waitsForReaders(s.stdout) {
					return e.status, nil
				}
				if result = &e; e.held != 0 {
					close(s.reading)
				}
			case e.kind == kindClosed || result != nil:
				if result != nil {
					return result.status, nil
				}
			case e.kind == kindError:
				return e.status, e.err
			}
		case info, more := <-signals:
			if !more { // the surrogate has ended, or is released
				s.part()
				return ExitStatus{Code: 255}, nil
			}
			if s.parts(&info) {
				return ExitStatus{Signal: info.Signal}, nil
			}
			s.signalled(&info)
		case <-s.cont:
			s.proceed(0)
		case <-moved:
			s.place(false)
		case <-look.C:
			s.place(false)
		case <-ctx.Done():
			return ExitStatus{Code: 255}, context.Cause(ctx)
		}
	}
}

// waitsForReaders reports whether somebody may wait for the end of stdout.
func waitsForReaders(f *os.File) bool {
	if f == nil {
		return false
	}
	info, err := f.Stat()
	return err == nil && info.Mode()&(os.ModeNamedPipe|os.ModeSocket) != 0
}

// proceed lets the command go on, in the foreground if this process is there. stop
// is the number of the stop after which it shall, 0 for whatever it does.
func (s *caller) proceed(stop byte) {
	if s.tty != nil {
		s.send(frame(kindTTYPlace, flag(!s.self.foreground(s.tty.f))))
	}
	if s.term == nil {
		s.send(frame(kindContinue, 0, stop))
		return
	}
	s.place(true)
}

// place makes the terminal raw if this process is in its foreground, and the
// command have its own terminal or not, accordingly. With proceed a command that
// is stopped goes on.
func (s *caller) place(proceed bool) {
	was := s.front
	if s.front = s.term.enter(); proceed || s.front != was {
		var flags byte
		if !s.front {
			flags |= proc.InBackground
		}
		if !proceed {
			flags |= proc.NoSignal
		}
		s.goOn(flags)
	}
	if s.front {
		s.sendSize() // to who has the terminal now
	}
}

// goOn sends kindContinue.
func (s *caller) goOn(flags byte) {
	if flags&proc.NoSignal == 0 {
		s.number++
		s.self.note(func(p *progress) { p.Number = s.number })
	}
	s.send(frame(kindContinue, flags, s.number))
}

func (s *caller) sendSize() {
	var f *os.File
	switch {
	case s.term != nil:
		f = s.term.f
	case s.tty != nil:
		f = s.tty.f
	default:
		return
	}
	if rows, cols, err := pty.Size(f); err == nil {
		b := binary.BigEndian.AppendUint16(nil, rows)
		s.send(frame(kindWindow, binary.BigEndian.AppendUint16(b, cols)...))
	}
}

// send sends one frame; the reader notices a lost connection.
func (s *caller) send(b []byte) {
	s.wmu.Lock()
	defer s.wmu.Unlock()
	s.write(b)
}

// write is send for who holds wmu.
func (s *caller) write(b []byte) {
	s.self.note(func(p *progress) { p.Sent += uint64(len(b)) })
	_, _ = s.link().Write(b)
}

// receive takes frames until the connection ends.
func (s *caller) receive() {
	held := byte(0)
	for {
		k, data, err := s.link().next()
		if err != nil {
			s.tell(event{kind: kindError, status: ExitStatus{Code: 255}, err: s.lost(err)})
			return
		}
		s.self.note(func(p *progress) { p.Busy++ })
		e, ok := s.take(k, data)
		s.noteFrame(k)
		switch {
		case k == kindClosed && len(data) == 1:
			held = data[0]
		case k == kindExit && held != 0:
			e.held = held
			s.tell(e)
			select { // what follows may be for another process
			case <-s.reading:
			case <-s.leaving:
				return
			}
		case ok:
			s.tell(e)
		}
	}
}

func (s *caller) tell(e event) {
	select {
	case s.events <- e:
	case <-s.leaving:
	}
}

// take acts on a frame, or makes an event of it.
func (s *caller) take(k kind, data []byte) (event, bool) {
	switch {
	case (k == kindStdout || k == kindStderr) && s.held != nil && s.held.Moved:
		return s.held.output(k, data)
	case k == kindStdout:
		return s.output(s.o.Stdout, data)
	case k == kindStderr:
		return s.output(s.o.Stderr, data)
	case k == kindTTYOutput && s.tty != nil:
		return s.output(s.tty.f, data)
	case k == kindTTYModes && s.tty != nil:
		if t := decodeTerm(data); t != nil {
			s.tty.become(t)
		}
	case k == kindTTYWanted && s.tty != nil:
		wake(s.tty.wanted)
	case k == kindWanted:
		wake(s.wanted)
	case k == kindStdin || k == kindStdinEOF:
		s.moves.unread = append(s.moves.unread, frame(k, data...))
	case k == kindMoveNews && len(data) == binary.Size(moveNews{}):
		return event{kind: k}, s.hear(data)
	case k == kindUsed && len(data) == binary.Size(usage.Usage{}):
		s.self.note(func(p *progress) { wire.Decode(data, &p.Used) })
	case k == kindCredit && len(data) == 4:
		s.credit.add(int(binary.BigEndian.Uint32(data)))
	case k == kindCredit && len(data) == 8:
		s.credit.set(binary.BigEndian.Uint64(data))
	case k == kindStopped && len(data) >= 1:
		return event{kind: k, sig: unix.Signal(data[0]), number: data[len(data)-1]}, true
	case k == kindExit && len(data) == 3:
		return event{kind: k,
			status: ExitStatus{Code: int(data[0]), Signal: unix.Signal(data[1]), Core: data[2] == 1}}, true
	case k == kindOpened:
		s.opened.Store(true)
	case k == kindClosed && len(data) == 0 || k == kindContinued || k == kindPlaced:
		return event{kind: k}, true
	case k == kindError:
		f, err := decodeFailure(data)
		if err != nil {
			f = lost(errno.Other, s.o.Node, "%w", err)
		}
		return event{kind: k, status: ExitStatus{Code: f.Status}, err: f}, true
	}
	return event{}, false
}

// output writes what the command wrote. If nobody reads it any more, this
// process ends like one that gets SIGPIPE.
func (s *caller) output(w io.Writer, data []byte) (event, bool) {
	if w == nil {
		return event{}, false
	}
	_, err := w.Write(data)
	if err == nil {
		return event{}, false
	}
	return unwritten(err), true
}

// unwritten is the end of a caller that cannot write.
func unwritten(err error) event {
	e := event{kind: kindError, status: ExitStatus{Code: 255}, err: lost(errno.Other, 0, "write: %w", err)}
	if errors.Is(err, unix.EPIPE) {
		e.status, e.err = ExitStatus{Signal: unix.SIGPIPE}, nil
	}
	return e
}

// lost explains a connection that ended before the command.
func (s *caller) lost(err error) error {
	var f *Failure
	switch {
	case errors.As(err, &f):
		return f
	case errors.Is(err, resume.ErrFrame):
		return lost(errno.Other, s.o.Node, "%w", err)
	}
	return lost(errno.Unavailable, 0,
		"the ssi daemon of this machine ended while %s ran on node %s: its result is not known",
		s.o.Argv[0], s.where())
}

func (s *caller) where() string {
	if s.o.Node == 0 {
		return "here"
	}
	return s.o.Node.String()
}
