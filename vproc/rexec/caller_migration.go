package rexec

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"io"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/resume"
	"ssi/internal/sys"
	"ssi/internal/wire"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/persist"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/rexec/stdio"
)

// migrationEvent tells a caller that its command is migrating. migration_out.go has the sending side.
type migrationEvent struct {
	Type    uint8
	Attempt uint8   // for eventBegin
	Node    id.Node // Node and Token are for eventMigrated and eventReturned
	Token   [protocol.TokenSize]byte
}

// Types of migrationEvent.
const (
	eventBegin    = iota   // acknowledge, then stop sending
	eventAborted           // resume sending
	eventMigrated          // reconnect to the command on another node
	eventReturned          // the surrogate will become the process again
	eventKeepLink = 1 << 7 // flag for the previous two: pass the old link to an output forwarder
)

// reportsCommit reports whether a frame says that the command has left its node.
func reportsCommit(k protocol.Kind, data []byte) bool {
	return k == protocol.KindMigration && len(data) == binary.Size(migrationEvent{}) && data[0] >= eventMigrated
}

// migrationState is a caller's state for migrations of its command. The goroutine of receive owns it.
type migrationState struct {
	ctx         context.Context
	g           *sync.WaitGroup // the goroutines that run waits for
	in          *stdio.Sender
	reconnector sync.WaitGroup // the goroutine of keepConnected
	unread      [][]byte       // input frames that the command returned
	end         chan func()    // ends pause, with a function to run before sending resumes; nil if not paused

	home bool // the process is about to replace its surrogate; guarded by caller.wmu
	// signals holds the data of KindInfo frames while home is set. Their link is not read until the caller has ended,
	// and may never be connected. The surrogate's queue limits their number. Guarded by caller.wmu.
	signals [][]byte

	relinking sync.Mutex // held from the start of an output forwarder until the journal has the new link

	mu sync.Mutex // leaf lock for caller.conn, which changes only while caller.wmu is also held
}

// link returns the current link to the command.
func (c *caller) link() link {
	c.migration.mu.Lock()
	defer c.migration.mu.Unlock()
	return c.conn
}

// handleMigration acts on a migrationEvent, and reports whether the command is on another node now.
func (c *caller) handleMigration(data []byte) bool {
	var ev migrationEvent
	f := &c.migration
	switch wire.Decode(data, &ev); {
	case ev.Type == eventBegin && f.end == nil && c.opts.Surrogate:
		c.saved.SetPaused(true, ev.Attempt)
		f.end = make(chan func(), 1)
		end := f.end
		f.g.Go(func() { c.pause(ev.Attempt, end) }) // a sender may be blocked until this goroutine reads
	case f.end == nil || ev.Type == eventBegin: // the previous rexecd may have handled the frame
	case ev.Type == eventAborted:
		c.saved.SetPaused(false, 0)
		c.endPause()
	default:
		f.relinking.Lock()
		defer f.relinking.Unlock()
		if ev.Type&eventKeepLink != 0 && c.hosted != nil {
			c.hosted.forwardOldLink()
		}
		if ev.Type &^= eventKeepLink; c.hosted != nil {
			clear(c.hosted.brokenPipe[:])
		}
		c.relink(ev)
		return ev.Type == eventMigrated
	}
	return false
}

// pause acknowledges eventBegin, and blocks all sending until the migration ends.
func (c *caller) pause(try uint8, end <-chan func()) {
	c.wmu.Lock()
	defer c.resumeSending()
	input := byte(stdio.InputLost)
	if c.credit.Pause(true) {
		input = stdio.InputIdle
	}
	if c.migration.in.Exact() {
		input = stdio.InputExact
	}
	c.awaitMigration(c.link(), try, input, end)
}

// restoreMigration continues the previous rexecd's part in a migration, and reports whether senders will block
// meanwhile. It must be called before receive and the senders start. InputLost only prevents a migration to this node
// that has not begun.
func (c *caller) restoreMigration(m persist.Migration) (blocks bool) {
	if !m.Paused && len(m.Unsent) == 0 {
		return false
	}
	source, end := c.link(), make(chan func(), 1)
	if m.Paused {
		c.migration.end, c.migration.unread = end, m.Returned
	}
	c.wmu.Lock()
	c.credit.Pause(true)
	c.migration.g.Go(func() {
		defer c.resumeSending()
		for _, b := range m.Unsent {
			c.write(b)
		}
		if m.Paused {
			c.awaitMigration(source, m.Attempt, stdio.InputLost, end)
		}
	})
	return true
}

// sending implements stdio.Sending.
func (c *caller) sending(do func(send func([]byte))) {
	c.wmu.Lock()
	defer c.wmu.Unlock()
	if !c.migration.home {
		do(c.write)
	}
}

// resumeSending resumes c.credit and unlocks c.wmu.
func (c *caller) resumeSending() {
	c.credit.Pause(false)
	c.wmu.Unlock()
}

// endPause lets a paused caller send on its current link again.
func (c *caller) endPause() {
	if f := &c.migration; f.end != nil {
		close(f.end)
		f.end = nil
	}
}

// awaitMigration acknowledges an attempt and waits for its end. c.wmu must be held.
func (c *caller) awaitMigration(source link, try uint8, input byte, end <-chan func()) {
	if c.hosted != nil {
		_, _ = source.Write(protocol.Frame(protocol.KindMigrationAck, 1))
	}
	_, _ = source.Write(protocol.Frame(protocol.KindMigrationAck, try, input)) // receive notices a lost link
	select {
	case first, moved := <-end:
		if moved {
			first()
		}
	case <-c.done:
	}
}

// relink replaces the link with one to the command's new node.
func (c *caller) relink(ev migrationEvent) {
	f, next, home := &c.migration, resumableLink{&resume.Stream{}}, ev.Type == eventReturned
	_ = c.link().Close()
	f.reconnector.Wait()
	if c.saved != nil {
		c.saved.Relink(ev.Node, ev.Token, home)
		next.Stream = c.saved.Stream()
	}
	f.mu.Lock()
	c.conn = next
	f.mu.Unlock()
	if poll.Closed(c.done) { // run closed only the old link
		_ = next.Close()
	}
	c.opts.Node, c.request = ev.Node, &api.ExecRequest{Token: ev.Token[:]}
	c.opened.Store(true)
	c.credit.Rebase()
	unread := f.unread
	if home {
		unread = nil
	}
	c.connect(next.Stream, home)
	f.end <- func() {
		f.home = home
		for _, b := range unread {
			c.write(b)
		}
	}
	f.end, f.unread = nil, nil
}

// connect starts to keep a stream connected. If the process is returning home, connecting replaces the surrogate, so
// the unread input is put back first.
func (c *caller) connect(stream *resume.Stream, home bool) {
	f := &c.migration
	if _, left := unhandledCommit(c.saved); left { // connecting would take the link from its output forwarder
		return
	}
	if home {
		c.credit.Close()
		f.in.Stop()
	}
	f.reconnector.Go(func() {
		if home {
			select {
			case <-f.in.Done:
			case <-c.done:
			}
		}
		c.keepConnected(f.ctx, stream)
	})
}

// afterRelink delays the work of a new output forwarder, so that its journal exists for as long as finishRelink may
// look for it.
func (c *caller) afterRelink(work func()) func() {
	return func() {
		c.migration.relinking.Lock()
		defer work()
		c.migration.relinking.Unlock()
	}
}

// forwardedLinks returns the session tokens of the previous rexecd's output forwarders.
func forwardedLinks(keep *keeper.Client) map[[protocol.TokenSize]byte]bool {
	tokens := map[[protocol.TokenSize]byte]bool{}
	_ = keep.EachSet(callersName, func(set []*os.File) { // recoverCallers reports errors
		defer stdio.CloseAll(set...)
		var p protocol.Progress
		var c protocol.CallerInfo
		text := io.NewSectionReader(set[0], 0, protocol.MaxRequest)
		if binary.Read(text, binary.BigEndian, &p) == nil && json.NewDecoder(text).Decode(&c) == nil && c.Forwarder {
			tokens[p.Token] = true
		}
	})
	return tokens
}

// unhandledCommit returns the report of a commit that is waiting in a journal. saved may be nil.
func unhandledCommit(saved *persist.Caller) (ev migrationEvent, ok bool) {
	if saved == nil {
		return ev, false
	}
	_, frame := saved.Replay()
	ok = len(frame) > 0 && reportsCommit(protocol.Kind(frame[0]), frame[protocol.HeadSize:]) &&
		wire.Decode(frame[protocol.HeadSize:], &ev)
	return ev, ok
}

// finishRelink handles a report of a commit that the previous rexecd has left in the journal. If the old link still
// needs an output forwarder, it leaves the report to handleMigration. forwarded is the result of forwardedLinks.
func (j *journal) finishRelink(forwarded map[[protocol.TokenSize]byte]bool) {
	ev, left := unhandledCommit(j.state)
	if !left || ev.Type&eventKeepLink != 0 && !forwarded[j.state.Progress().Token] {
		return
	}
	j.state.Relink(ev.Node, ev.Token, ev.Type&^eventKeepLink == eventReturned)
}

// sendTerminalState sends the foreground state and window size to the command's new node.
func (c *caller) sendTerminalState() {
	switch {
	case c.tty != nil:
		c.send(protocol.Frame(protocol.KindTTYBackground, protocol.Flag(!c.self.foreground(c.tty.File))))
	case c.term != nil && c.inForeground:
		c.sendContinue(proc.NoSignal)
	case c.term != nil:
		c.sendContinue(proc.NoSignal | proc.InBackground)
	}
	c.sendSize()
}

// detach ends a caller whose surrogate has exited or is about to become the process again.
func (c *caller) detach() {
	c.wmu.Lock()
	defer c.wmu.Unlock()
	if !c.migration.home {
		c.abandoned.Store(true)
		return
	}
	if c.write(protocol.Frame(protocol.KindCallerClosed)); c.tty != nil {
		c.tty.Inherited = true
	}
}

// handleShutdown reports whether a signal comes from this node's shutdown. If so, it tells a migrated process to run
// on without its home node, and waits for the link to close.
func (c *caller) handleShutdown(info *sys.Siginfo) bool {
	if c.hosted == nil || !c.hosted.Migrated || info.Signal != unix.SIGTERM && info.Signal != unix.SIGHUP {
		return false
	}
	if _, err := os.Stat(keeper.EndMark); err != nil {
		return false
	}
	c.send(protocol.Frame(protocol.KindHomeShutdown))
	for late := time.After(protocol.GraceTimeout); ; {
		select {
		case e := <-c.events:
			if e.kind == protocol.KindError {
				return true
			}
		case <-late:
			return true
		}
	}
}

// output writes the output of a migrated process. As before the migration, the reader gets EOF when the process closes
// the stream, and the process gets EPIPE when the reader is gone.
func (h *hostedCaller) output(k protocol.Kind, data []byte) (event, bool) {
	stream := map[protocol.Kind]int{protocol.KindStdout: 1, protocol.KindStderr: 2}[k]
	if len(data) == 0 {
		if isPipeOrSocket(h.files[stream]) {
			h.closeStreams(stream)
		}
		return event{}, false
	}
	_, err := h.writer(h.files[stream]).Write(data)
	switch told := &h.brokenPipe[stream]; {
	case err == nil:
	case !errors.Is(err, unix.EPIPE):
		return writeFailure(err), true
	case told.IsZero():
		*told = time.Now()
		// a sender may be blocked until this goroutine reads
		h.migration.g.Go(func() { h.send(protocol.Frame(protocol.KindBrokenPipe, byte(k), 0)) })
	case time.Since(*told) > protocol.CloseTimeout: // an older node ignores KindBrokenPipe
		return writeFailure(err), true
	}
	return event{}, false
}
