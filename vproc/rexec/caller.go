package rexec

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/invocation"
	"ssi/internal/proc"
	"ssi/internal/pty"
	"ssi/internal/resume"
	"ssi/internal/wire"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/persist"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/rexec/stdio"
	"ssi/vproc/usage"
)

// caller is the local side of a running remote command. The goroutine of run owns it and waits for the others:
// receive, stdio.Sender.Run, keepConnected and pause.
type caller struct {
	opts         *Options
	self         callerProcess
	conn         link             // read it with the link method
	request      *api.ExecRequest // the request that opened a resumable link
	opened       atomic.Bool      // the command's side has answered
	forwarder    bool             // this caller took over from one that ended; see linger
	hosted       *hostedCaller    // the same as self, if rexecd hosts the caller
	wanted       chan struct{}    // if not nil, input is sent only after a signal on it; capacity 1
	saved        *persist.Caller  // nil unless rexecd runs the caller
	firstSignal  uint64           // the number in saved of the first signal that self catches
	stdin        *os.File         // nil unless Options.Stdin is a file
	stdout       *os.File
	stderr       *os.File
	term         *stdio.RawTerminal // nil: the command has no terminal
	tty          *stdio.CallerTTY   // nil if there is no controlling terminal, or term is set
	number       byte               // with a terminal: sequence number of the last KindContinue that ended a stop
	inForeground bool               // the state last sent to the command

	migration migrationState
	wmu       sync.Mutex           // serializes writes to conn
	placed    bool                 // the command has this process's PID, parent, process group and session
	ignored   map[unix.Signal]bool // the signals that a surrogate ignored at startup
	woken     bool                 // the caller has been continued since the command last stopped
	jobStop   bool                 // the terminal has stopped this process's group; the command may follow
	credit    *stdio.Credit
	events    chan event
	done      chan struct{} // closed when run ends
	cont      chan struct{} // signaled by SIGCONT; capacity 1
	reading   chan struct{} // closed to let receive continue after an exit with held outputs
	deferred  *event        // an event already taken from events, to be handled next
	abandoned atomic.Bool   // the caller was killed or rexecd is exiting, so others may use the streams
	stopped   int           // number of stops that the caller caused itself and must not mirror

	// A surrogate's SIGCONT from a user is queued with its other signals, to keep its order with SIGSTOP.
	continues atomic.Int32  // number of SIGCONT in that queue
	continued chan struct{} // signaled when continues grows; capacity 1
}

// event is a notification from receive to the goroutine of run.
type event struct {
	kind   protocol.Kind
	sig    unix.Signal // KindStopped: the stop signal
	number byte        // KindStopped: the sequence number
	status ExitStatus
	held   byte  // KindExit: outputs that descendants of the command hold: HeldStdout, HeldStderr
	err    error // KindError: the cause
}

func newCaller(o *Options) *caller {
	s := &caller{opts: o, credit: stdio.NewCredit(), events: make(chan event, 1), done: make(chan struct{}),
		reading: make(chan struct{}), cont: make(chan struct{}, 1), continued: make(chan struct{}, 1)}
	s.self = currentProcess{s}
	s.stdin, _ = o.Stdin.(*os.File)
	s.stdout, _ = o.Stdout.(*os.File)
	s.stderr, _ = o.Stderr.(*os.File)
	if invocation.IsNull(descriptorOf(s.stdin)) {
		s.stdin = nil
	}
	if s.stdin == nil { // also a nil *os.File
		if _, is := o.Stdin.(*os.File); is {
			o.Stdin = nil
		}
	}
	return s
}

// run relays until the command has ended.
func (c *caller) run(ctx context.Context) (ExitStatus, error) {
	in, err := stdio.NewSender(stdio.SenderConfig{
		Reader: c.opts.Stdin, File: c.stdin, Term: c.term, Credit: c.credit, Journal: c.saved,
		Wanted: c.wanted, Closing: c.done, Write: c.sendInput, Abandoned: c.abandoned.Load,
		Foreground: c.self.foreground, AsUser: c.self.asUser, Record: c.self.record, Fail: c.failInput,
	})
	if err != nil {
		_ = c.conn.Close()
		return ExitStatus{Code: 255}, err
	}
	signals, stopSignals, err := c.catchSignals()
	if err != nil {
		_ = c.conn.Close()
		in.Stop()
		return ExitStatus{Code: 255}, err
	}
	defer stopSignals()
	var g sync.WaitGroup
	ctx, cancel := context.WithCancelCause(ctx)
	saved := c.saved.Migration()
	c.migration.ctx, c.migration.g, c.migration.in, c.migration.home = ctx, &g, in, saved.Returning
	if l, ok := c.conn.(resumableLink); ok { // first, because a recovered stream may have no room until it connects
		c.connect(l.Stream, saved.Returning)
	}
	if c.term != nil {
		c.syncForeground(false)
		defer c.term.Restore()
	}
	paused := c.restoreMigration(saved)
	if c.tty != nil {
		g.Go(func() { c.failInput(c.tty.Watch(c.done)) })
	}
	g.Go(in.Run)
	g.Go(func() { c.self.asUser(c.receive) })
	defer c.migration.reconnector.Wait()
	defer func() {
		cancel(nil)
		close(c.done)
		_ = c.link().Close()
		c.credit.Close()
		in.Stop()
		if c.tty != nil {
			c.tty.Close()
		}
		g.Wait()
	}()
	if c.hosted != nil && c.hosted.Migrated {
		if report := func() { c.hosted.reportChildren(c.hosted.Children) }; paused {
			g.Go(report)
		} else {
			report()
		}
	}
	return c.loop(ctx, signals)
}

func (c *caller) loop(ctx context.Context, signals <-chan caughtSignal) (ExitStatus, error) {
	look := time.NewTimer(stdio.ForegroundPoll)
	defer look.Stop()
	var moved chan struct{}
	if c.term != nil {
		moved = c.term.Backgrounded
	}
	result := (*event)(nil)
	for {
		if c.term == nil || c.inForeground { // a foreground job loses the terminal only by stopping
			look.Stop()
		} else {
			look.Reset(stdio.ForegroundPoll)
		}
		events := c.events
		if c.deferred != nil {
			events = make(chan event, 1)
			events <- *c.deferred
		}
		select {
		case e := <-events:
			c.deferred = nil
			switch {
			case e.kind == protocol.KindPlaced:
				c.placed = true
			case e.kind == protocol.KindMigration:
				c.sendTerminalState()
			case e.kind == protocol.KindStopped && c.stopped > 0:
				c.stopped--
			case e.kind == protocol.KindStopped && c.term != nil && e.number != c.number: // already continued
			case e.kind == protocol.KindStopped:
				c.mirrorStop(e)
			case e.kind == protocol.KindContinued:
				c.send(protocol.Frame(protocol.KindAwake))
			case e.kind == protocol.KindExit:
				if e.held != 0 && c.self.linger(e.held) || !isPipeOrSocket(c.stdout) {
					return e.status, nil
				}
				if result = &e; e.held != 0 {
					close(c.reading)
				}
			case e.kind == protocol.KindClosed || result != nil:
				if result != nil {
					return result.status, nil
				}
			case e.kind == protocol.KindError:
				if errors.Is(e.err, persist.ErrUnknown) {
					c.hosted.killCommand() // before its streams and inherited locks are closed
				}
				return e.status, e.err
			}
		case caught, more := <-signals:
			if !more { // the surrogate has ended, or is released
				c.detach()
				return ExitStatus{Code: 255}, nil
			}
			if c.handleShutdown(&caught.info) {
				return ExitStatus{Signal: caught.info.Signal}, nil
			}
			if c.forwardSignal(&caught.info); c.abandoned.Load() { // it may not have been sent
				signals = nil
				continue
			}
			c.saved.SignalHandled(caught.number)
		case <-c.cont:
			c.continueCommand(0)
		case <-moved:
			c.syncForeground(false)
		case <-look.C:
			c.syncForeground(false)
		case <-ctx.Done():
			return ExitStatus{Code: 255}, context.Cause(ctx)
		}
	}
}

// isPipeOrSocket reports whether a reader of f may be waiting for EOF.
func isPipeOrSocket(f *os.File) bool {
	if f == nil {
		return false
	}
	info, err := f.Stat()
	return err == nil && info.Mode()&(os.ModeNamedPipe|os.ModeSocket) != 0
}

// continueCommand continues the command, in the foreground if the caller is. stop is the sequence number of the stop
// to end, or 0 for any.
func (c *caller) continueCommand(stop byte) {
	if c.tty != nil {
		c.send(protocol.Frame(protocol.KindTTYBackground, protocol.Flag(!c.self.foreground(c.tty.File))))
	}
	if c.term == nil {
		c.send(protocol.Frame(protocol.KindContinue, 0, stop))
		return
	}
	c.syncForeground(true)
}

// syncForeground enters raw mode if the caller is in the foreground, and moves the command to the foreground or
// background to match. If proceed is set, it also continues a stopped command.
func (c *caller) syncForeground(proceed bool) {
	was := c.inForeground
	if c.inForeground = c.term.Enter(); proceed || c.inForeground != was {
		var flags byte
		if !c.inForeground {
			flags |= proc.InBackground
		}
		if !proceed {
			flags |= proc.NoSignal
		}
		c.sendContinue(flags)
	}
	if c.inForeground {
		c.sendSize() // for the new foreground job
	}
}

// sendContinue sends KindContinue.
func (c *caller) sendContinue(flags byte) {
	if flags&proc.NoSignal == 0 {
		c.number++
		c.self.record(func(p *protocol.Progress) { p.Number = c.number })
	}
	c.send(protocol.Frame(protocol.KindContinue, flags, c.number))
}

func (c *caller) sendSize() {
	var f *os.File
	switch {
	case c.term != nil:
		f = c.term.File
	case c.tty != nil:
		f = c.tty.File
	default:
		return
	}
	if rows, cols, err := pty.Size(f); err == nil {
		b := binary.BigEndian.AppendUint16(nil, rows)
		c.send(protocol.Frame(protocol.KindWindow, binary.BigEndian.AppendUint16(b, cols)...))
	}
}

// send sends one frame; the reader notices a lost connection.
func (c *caller) send(b []byte) {
	c.wmu.Lock()
	defer c.wmu.Unlock()
	c.write(b)
}

// write is like send, but c.wmu must be held.
func (c *caller) write(b []byte) {
	if f := &c.migration; f.home && c.hosted != nil && protocol.Kind(b[0]) == protocol.KindInfo {
		f.signals = append(f.signals, b[protocol.HeadSize:])
		return
	}
	_, _ = c.link().Write(b)
}

// sendInput is like send for stdio.Sender.
func (c *caller) sendInput(b []byte, peeked bool) (err error) {
	c.wmu.Lock()
	defer c.wmu.Unlock()
	c.saved.SendInput(peeked, func() { _, err = c.link().Write(b) })
	return err
}

// frames returns a function that reads the next frame, starting with those that the previous rexecd has left. If
// recorded is true, recordFrame must not be called again for the frame.
func (c *caller) frames() func() (k protocol.Kind, data []byte, recorded bool, err error) {
	var result, unhandled []byte
	if c.saved != nil {
		result, unhandled = c.saved.Replay()
	}
	left := bytes.NewReader(append(result, unhandled...))
	replay := protocol.FrameReader{R: left}
	return func() (k protocol.Kind, data []byte, recorded bool, err error) {
		if recorded = left.Len() > len(unhandled); left.Len() > 0 {
			k, data, err = replay.Next()
			return k, data, recorded, err
		}
		if c.hosted != nil { // see asUser
			poll.KeepPolling()
		}
		k, data, err = c.link().next()
		return k, data, recorded, err
	}
}

// receive handles incoming frames until the link or the command ends.
func (c *caller) receive() {
	held, exited, next := byte(0), false, c.frames()
	for {
		k, data, recorded, err := next()
		if err != nil {
			c.post(event{kind: protocol.KindError, status: ExitStatus{Code: 255}, err: c.connectionError(err)})
			return
		}
		e, ok := c.handleFrame(k, data)
		if c.saved != nil && e.kind == protocol.KindError { // the frame stays unhandled, for the next rexecd
			_ = c.link().Close() // the goroutine of run may be sending
			c.post(e)
			return
		} else if c.saved != nil && !recorded {
			c.recordFrame(k)
		}
		switch {
		case k == protocol.KindClosed && len(data) == 1:
			held = data[0]
		case k == protocol.KindExit && held != 0:
			e.held = held
			c.post(e)
			select { // later frames may belong to an output forwarder
			case <-c.reading:
			case <-c.done:
				return
			}
		case ok:
			if c.post(e); exited && k == protocol.KindClosed { // the last frame
				return
			}
			exited = exited || k == protocol.KindExit
		}
	}
}

// post passes an event from receive to the goroutine of run.
func (c *caller) post(e event) {
	if e.kind == protocol.KindError || e.kind == protocol.KindExit {
		c.endPause() // that goroutine may be waiting to send
	}
	select {
	case c.events <- e:
	case <-c.done:
	}
}

// handleFrame handles a frame or converts it to an event.
func (c *caller) handleFrame(k protocol.Kind, data []byte) (event, bool) {
	switch {
	case (k == protocol.KindStdout || k == protocol.KindStderr) && c.hosted != nil && c.hosted.Migrated:
		return c.hosted.output(k, data)
	case k == protocol.KindStdout:
		return c.output(c.opts.Stdout, data)
	case k == protocol.KindStderr:
		return c.output(c.opts.Stderr, data)
	case k == protocol.KindTTYOutput && c.tty != nil && c.hosted != nil:
		return c.output(c.hosted.writer(c.tty.File), data)
	case k == protocol.KindTTYOutput && c.tty != nil:
		return c.output(c.tty.File, data)
	case k == protocol.KindTTYModes && c.tty != nil:
		if t := protocol.DecodeTerm(data); t != nil {
			c.tty.SetModes(t)
		}
	case k == protocol.KindTTYWanted && c.tty != nil:
		poll.Wake(c.tty.Wanted)
	case k == protocol.KindWanted:
		poll.Wake(c.wanted)
	case k == protocol.KindStdin || k == protocol.KindStdinEOF:
		c.migration.unread = append(c.migration.unread, protocol.Frame(k, data...))
	case k == protocol.KindMigration && len(data) == binary.Size(migrationEvent{}):
		return event{kind: k}, c.handleMigration(data)
	case k == protocol.KindUsage && len(data) == binary.Size(usage.Usage{}):
		c.self.record(func(p *protocol.Progress) { wire.Decode(data, &p.Used) })
	case k == protocol.KindCredit && len(data) == 4:
		c.credit.Add(int(binary.BigEndian.Uint32(data)))
	case k == protocol.KindCredit && len(data) == 8:
		c.credit.Set(binary.BigEndian.Uint64(data))
	case k == protocol.KindStopped && len(data) >= 1:
		return event{kind: k, sig: unix.Signal(data[0]), number: data[len(data)-1]}, true
	case k == protocol.KindExit && len(data) == 3:
		if c.hosted != nil {
			c.hosted.exited.Store(true)
		}
		return event{kind: k,
			status: ExitStatus{Code: int(data[0]), Signal: unix.Signal(data[1]), Core: data[2] == 1}}, true
	case k == protocol.KindOpened:
		c.opened.Store(true)
	case k == protocol.KindClosed && len(data) == 0 || k == protocol.KindContinued || k == protocol.KindPlaced:
		return event{kind: k}, true
	case k == protocol.KindError:
		f, err := protocol.DecodeFailure(data)
		if err != nil {
			f = protocol.Failf(errno.Other, c.opts.Node, "%w", err)
		}
		return event{kind: k, status: ExitStatus{Code: f.Status}, err: f}, true
	}
	return event{}, false
}

// output writes the command's output. If there is no reader, the caller ends as if by SIGPIPE.
func (c *caller) output(w io.Writer, data []byte) (event, bool) {
	if w == nil {
		return event{}, false
	}
	_, err := w.Write(data)
	if err == nil {
		return event{}, false
	}
	return writeFailure(err), true
}

// writeFailure returns the event that ends a caller after a failed write.
func writeFailure(err error) event {
	e := event{kind: protocol.KindError, status: ExitStatus{Code: 255},
		err: protocol.Failf(errno.Other, 0, "write: %w", err)}
	if errors.Is(err, unix.EPIPE) {
		e.status, e.err = ExitStatus{Signal: unix.SIGPIPE}, nil
	}
	return e
}

// failInput ends the caller after a failed read, unless err is nil.
func (c *caller) failInput(err error) {
	if err != nil {
		c.post(event{kind: protocol.KindError, status: ExitStatus{Code: 255},
			err: protocol.Failf(errno.Other, 0, "read: %w", err)})
	}
}

// connectionError explains a connection that ended before the command.
func (c *caller) connectionError(err error) error {
	var f *Failure
	switch {
	case errors.As(err, &f):
		return f
	case errors.Is(err, resume.ErrFrame):
		return protocol.Failf(errno.Other, c.opts.Node, "%w", err)
	}
	return protocol.Failf(errno.Unavailable, 0,
		"the local node daemon exited while %s ran on %s; the result is unknown", c.opts.Argv[0], c.location())
}

// location names the command's node in a message.
func (c *caller) location() string {
	if c.opts.Node == 0 {
		return "this node"
	}
	return "node " + c.opts.Node.String()
}
