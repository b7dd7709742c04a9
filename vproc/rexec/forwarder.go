package rexec

import (
	"context"
	"errors"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"ssi/internal/api"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/vproc/rexec/persist"
	"ssi/vproc/rexec/protocol"
)

// outputForwarder takes over a hosted caller's link after the command exits or migrates, and forwards the output of
// its remaining descendants. After a migration it also sends them terminal signals, and reports their state changes to
// the parent.
type outputForwarder struct {
	currentProcess
	*journal
	set *forwarderSet
}

// linger passes the outputs to an output forwarder.
func (h *hostedCaller) linger(outputs byte) bool {
	<-h.host.journals.recovered
	link := h.link().(resumableLink)
	// A recovered caller may still be connecting, which would take the link back from the forwarder.
	for range retry.Until(h.host.ctx, time.Millisecond, killPoll) {
		if _, lost := link.Lost(); !lost {
			break
		}
	}
	return h.startForwarder(outputs, false, h.exportLink(link))
}

// forwardOldLink passes the link to an output forwarder after the command has migrated.
func (h *hostedCaller) forwardOldLink() {
	e := linkState{Node: h.opts.Node, Token: h.request.Token, Received: h.link().(resumableLink).Received()}
	if !h.startForwarder(protocol.HeldStdout|protocol.HeldStderr, true, e) {
		h.host.tasks.Go(func() { h.host.notifyParent(h.PID, childrenLost(e.Node)) })
	}
}

// startForwarder starts an output forwarder, and reports whether it has taken over the link.
func (h *hostedCaller) startForwarder(outputs byte, moved bool, e linkState) bool {
	terminal := h.files[1]
	if h.tty != nil {
		terminal = h.tty.File
	}
	files := [3]*os.File{terminal, h.files[1], h.files[2]}
	j, err := h.host.journals.create(protocol.CallerInfo{PID: h.PID, Name: h.Name, User: h.User, Forwarder: true,
		Migrated: moved,
		Streams:  [3]bool{moved && h.tty != nil, outputs&protocol.HeldStdout != 0, outputs&protocol.HeldStderr != 0}},
		nil, protocol.Progress{Node: e.Node, Token: [protocol.TokenSize]byte(e.Token), Received: e.Received},
		func(stream int) (*os.File, error) { return sys.Dup(files[stream]) })
	if err == nil {
		opening, stop := context.WithTimeout(h.host.ctx, startTimeout)
		defer stop()
		err = h.host.forwarders.start(opening, j, func(pass func()) {
			pass = h.afterRelink(pass)
			h.host.tasks.Go(func() {
				if moved || h.state.AwaitFinish(h.host.ctx) { // see resumeForwarders
					pass()
				}
			})
		})
	}
	if err != nil {
		h.host.log.Warn("cannot forward the output of a command's descendants",
			"op", "rexec", "pid", h.PID, "err", err)
	}
	return err == nil
}

// forwarderSet runs the output forwarders.
type forwarderSet struct {
	*daemonEnv
	journals *journalStore

	childEvent func(parent int32, e childEvent) // see callerHost.notifyParent
	active     map[*outputForwarder]bool
}

// resume runs an output forwarder of the previous rexecd. It waits for as long as the command's node is a member.
func (set *forwarderSet) resume(j *journal) {
	node := j.state.Progress().Node
	if set.start(set.ctx, j, func(work func()) { work() }) != nil && j.Migrated && !set.closing() {
		set.childEvent(j.PID, childrenLost(node))
	}
}

// start connects an output forwarder and passes its main loop to begin. It takes ownership of the journal.
func (set *forwarderSet) start(opening context.Context, j *journal, begin func(work func())) error {
	at := j.state.Progress()
	s := newCaller(&Options{Node: at.Node, Argv: []string{j.Name}})
	h := &outputForwarder{currentProcess{s}, j, set}
	s.self, s.saved = h, j.state
	if !j.state.Settle(j.files) {
		set.log.Warn("rexecd was killed during a write; some output of a command's descendants may be repeated",
			"op", "rexec", "pid", j.PID)
	}
	each, err := s.importLink(set.ctx, opening, linkState{Token: at.Token[:], Received: at.Received})
	if err != nil {
		h.end()
		return err
	}
	begin(func() {
		set.mu.Lock()
		set.active[h] = true
		set.mu.Unlock()
		whole := false
		set.asUser(set.ctx.Done(), j.User, func() { whole = each(h.handleFrame) })
		set.mu.Lock()
		delete(set.active, h)
		set.mu.Unlock()
		if !whole && j.Migrated && !set.closing() {
			set.childEvent(j.PID, childrenLost(at.Node))
		}
		h.end()
	})
	return nil
}

// end drops the journal, unless the next rexecd needs it.
func (f *outputForwarder) end() {
	if !f.set.closing() {
		f.drop()
	}
}

func (f *outputForwarder) dial(ctx context.Context) (c *api.Client, err error) {
	err = sys.As(f.User, func() error { c, err = api.Dial(ctx); return err })
	return c, err
}

func (f *outputForwarder) record(change func(*protocol.Progress)) { f.journal.record(change) }

// handleFrame handles a frame and reports whether to continue.
func (f *outputForwarder) handleFrame(k protocol.Kind, data []byte) bool {
	err := f.forward(k, data)
	if f.set.closing() { // the next rexecd finishes the frame
		return false
	}
	f.state.Handled(func(*protocol.Progress) {})
	return err == nil || f.Migrated // if the reader is gone, closing the link notifies the writers
}

func (f *outputForwarder) forward(k protocol.Kind, data []byte) error {
	if ev, is := decodeChild(data); is && k == protocol.KindChild && f.Migrated {
		var g sync.WaitGroup // this thread has the user's credentials
		g.Go(func() { f.set.childEvent(f.PID, ev) })
		g.Wait()
	}
	stream, is := map[protocol.Kind]int{protocol.KindTTYOutput: 0, protocol.KindStdout: 1, protocol.KindStderr: 2}[k]
	if !is {
		return nil
	} else if len(data) == 0 { // pass EOF on to the local reader
		f.closeStreams(stream)
		return nil
	}
	_, err := interruptible{f.files[stream], f.set.closing, f.state}.Write(data)
	if errors.Is(err, persist.ErrUnknown) {
		f.set.log.Warn("cannot write the output of a command's descendants", "op", "rexec", "pid", f.PID, "err", err)
	}
	return err
}

// signal forwards a terminal signal to the children that a process left on its previous nodes.
func (set *forwarderSet) signal(pid int32, info *sys.Siginfo) {
	set.mu.Lock()
	forwarders := slices.Collect(maps.Keys(set.active))
	set.mu.Unlock()
	for _, h := range forwarders {
		if h.PID == pid && h.Migrated {
			h.send(protocol.InfoFrame(info))
		}
	}
}
