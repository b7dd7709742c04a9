package rexec

import (
	"context"
	"errors"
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
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/rexec/stdio"
)

// moveNews is what a caller hears of a move of its command to the next node; onward.go has the other side.
type migrationEvent struct {
	Type    uint8
	Attempt uint8   // of moveBegins
	Node    id.Node // of moveDone and moveHome, as Token
	Token   [protocol.TokenSize]byte
}

// What a caller hears.
const (
	eventBegin    = iota   // it is to answer, and to send nothing then
	eventAborted           // it may go on
	eventMigrated          // it is to go on with the command on another node
	eventReturned          // it is to become the process again
	eventKeepLink = 1 << 7 // with these two: an heir is to keep the link
)

// following is what a caller has for the moves of its command. The goroutine of receive owns it.
type migrationState struct {
	ctx         context.Context
	g           *sync.WaitGroup // of run
	in          *stdio.Sender
	reconnector sync.WaitGroup // the goroutine of keep
	unread      [][]byte       // frames of input that have come back
	returning   bool           // as home
	end         chan func()    // tells the goroutine of hold what to do before others may send again; nil: there is none

	home bool // the process is about to take the place of this one; guarded by caller.wmu

	mu sync.Mutex // guards caller.conn, which changes while caller.wmu is held, too; a leaf
}

// link is what connects this caller with its command now.
func (c *caller) link() link {
	c.migration.mu.Lock()
	defer c.migration.mu.Unlock()
	return c.conn
}

// hear acts on a moveNews, and reports whether the command is on another node now.
func (c *caller) handleMigration(data []byte) bool {
	var ev migrationEvent
	f := &c.migration
	switch wire.Decode(data, &ev); {
	case ev.Type == eventBegin && f.end == nil && c.opts.Surrogate:
		f.end = make(chan func(), 1)
		end := f.end
		f.g.Go(func() { c.pause(ev.Attempt, end) }) // who sends may wait for what this goroutine receives
	case f.end == nil:
	case ev.Type == eventAborted:
		close(f.end)
		f.end = nil
	default:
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

// hold tells the command's side that all has been sent, and keeps it so until the move has ended.
func (c *caller) pause(try uint8, end <-chan func()) {
	c.wmu.Lock()
	defer c.wmu.Unlock()
	input := byte(stdio.InputLost)
	if c.credit.Pause(true) {
		input = stdio.InputIdle
	}
	defer c.credit.Pause(false)
	if c.migration.in.Exact() {
		input = stdio.InputExact
	}
	if c.hosted != nil {
		c.write(protocol.Frame(protocol.KindMigrationAck, 1))
	}
	c.write(protocol.Frame(protocol.KindMigrationAck, try, input))
	select {
	case first, moved := <-end:
		if moved {
			first()
		}
	case <-c.done:
	}
}

// relink changes the link for one to the node where the command is now.
func (c *caller) relink(ev migrationEvent) {
	f, next := &c.migration, resumableLink{&resume.Stream{}}
	_ = c.link().Close()
	f.reconnector.Wait()
	f.mu.Lock()
	c.conn = next
	f.mu.Unlock()
	if poll.Closed(c.done) { // it has closed the one before
		_ = next.Close()
	}
	c.opts.Node, c.request = ev.Node, &api.ExecRequest{Token: ev.Token[:]}
	c.opened.Store(true)
	c.credit.Rebase()
	unread := f.unread
	f.returning = ev.Type == eventReturned
	c.self.record(func(p *protocol.Progress) { p.Sent, p.Busy = 0, p.Busy+1 })
	if ev.Type == eventReturned {
		unread = nil
		c.credit.Close()
		f.in.Stop()
	}
	f.end <- func() {
		f.home = ev.Type == eventReturned
		for _, b := range unread {
			c.write(b)
		}
		c.self.record(func(p *protocol.Progress) { p.Busy-- })
	}
	f.end, f.unread = nil, nil
	f.reconnector.Go(func() {
		if ev.Type == eventReturned { // to connect is to be replaced: the input must have been put back
			select {
			case <-f.in.Done:
			case <-c.done:
			}
		}
		c.keepConnected(f.ctx, next.Stream)
	})
}

// tellPlace tells the node where the command has arrived whether it has its terminal, and the size of that.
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

// part ends the caller of a surrogate that is about to be its process again.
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

// parts reports whether a signal is that by which this node ends its processes, and if so tells a process that has
// moved that it is on its own. It returns when that was heard.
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

// output is that of a caller for a process that has moved. As before its move, its reader hears when it closes a
// stream, and it hears when its reader has gone.
func (h *hostedCaller) output(k protocol.Kind, data []byte) (event, bool) {
	stream := map[protocol.Kind]int{protocol.KindStdout: 1, protocol.KindStderr: 2}[k]
	if len(data) == 0 {
		if isPipeOrSocket(h.files[stream]) {
			h.closeStream(h.host.journals.store, stream)
		}
		return event{}, false
	}
	_, err := h.writer(stream).Write(data)
	switch told := &h.brokenPipe[stream]; {
	case err == nil:
	case !errors.Is(err, unix.EPIPE):
		return writeFailure(err), true
	case told.IsZero():
		*told = time.Now()
		h.migration.g.Go(func() { h.send(protocol.Frame(protocol.KindBrokenPipe, byte(k), 0)) }) // who sends may wait for what is received
	case time.Since(*told) > protocol.CloseTimeout: // that node is of an older ssi
		return writeFailure(err), true
	}
	return event{}, false
}
