package rexec

import (
	"context"
	"maps"
	"os"
	"slices"
	"sync"

	"ssi/internal/api"
	"ssi/internal/sys"
)

// heir goes on for a held caller with a link whose command is over there, by its end or by a move. It writes what
// descendants of that write. Those of a process that has moved on get the signals of its terminal, and their parent
// hears of them wherever it is.
type heir struct {
	own
	*journal
	d *forwarderSet
}

// linger leaves the outputs to an heir.
func (h *held) linger(outputs byte) bool {
	return h.bequeathTo(outputs, false, h.bequeath(h.link().(lasting)))
}

// branch leaves the link to an heir; the command is on another node now.
func (h *held) branch() {
	e := estate{Node: h.o.Node, Token: h.request.Token, Received: h.link().(lasting).Received()}
	if !h.bequeathTo(heldStdout|heldStderr, true, e) {
		h.d.tasks.Go(func() { h.d.tellParent(h.PID, lostWith(e.Node)) })
	}
}

// bequeathTo reports whether there is an heir, which has the link.
func (h *held) bequeathTo(outputs byte, moved bool, e estate) bool {
	terminal := h.files[1]
	if h.tty != nil {
		terminal = h.tty.f
	}
	files := [3]*os.File{terminal, h.files[1], h.files[2]}
	j, err := h.d.journals.openJournal(charge{PID: h.PID, Name: h.Name, User: h.User, Heir: true, Moved: moved,
		Streams: [3]bool{moved && h.tty != nil, outputs&heldStdout != 0, outputs&heldStderr != 0}},
		progress{Node: e.Node, Token: [tokenSize]byte(e.Token), Received: e.Received},
		func(stream int) (*os.File, error) { return sys.Dup(files[stream]) })
	if err == nil {
		err = h.d.forwarders.inheritLink(j, func(pass func()) { h.d.tasks.Go(pass) })
	}
	if err != nil {
		h.d.log.Warn("the descendants of a command lose their output", "op", "rexec", "pid", h.PID, "err", err)
	}
	return err == nil
}

// forwarderSet runs the output forwarders.
type forwarderSet struct {
	*daemonEnv
	journals *journalStore

	childEvent func(parent int32, e childEnd) // see callerHost.notifyParent
	heirs      map[*heir]bool
}

// inheritLink connects an heir, and has the rest of its work begun. It takes the journal.
func (d *forwarderSet) inheritLink(j *journal, begin func(work func())) error {
	s := newCaller(&Options{Node: j.progress.Node, Argv: []string{j.Name}})
	h := &heir{own{s}, j, d}
	s.self = h
	each, err := s.inherit(d.ctx, estate{Token: j.progress.Token[:], Received: j.progress.Received})
	if err != nil {
		h.end()
		return err
	}
	begin(func() {
		d.mu.Lock()
		d.heirs[h] = true
		d.mu.Unlock()
		whole := false
		d.asUser(d.ctx.Done(), j.User, func() { whole = each(h.take) })
		d.mu.Lock()
		delete(d.heirs, h)
		d.mu.Unlock()
		if h.end(); !whole && j.Moved && !d.ending() {
			d.childEvent(j.PID, lostWith(j.progress.Node))
		}
	})
	return nil
}

// end drops its journal, unless that is for the next daemon.
func (h *heir) end() {
	if !h.d.ending() {
		h.drop()
	}
}

func (h *heir) dial(ctx context.Context) (c *api.Client, err error) {
	err = sys.As(h.User, func() error { c, err = api.Dial(ctx); return err })
	return c, err
}

func (h *heir) note(change func(*progress)) { h.journal.note(change) }

// take acts on a frame, and reports whether more are wanted. The next daemon may do that once more.
func (h *heir) take(k kind, data []byte) bool {
	defer h.note(func(p *progress) { p.Received = h.conn.(lasting).Received() })
	if news, is := decodeChild(data); is && k == kindChild && h.Moved {
		var g sync.WaitGroup // this thread is the user's
		g.Go(func() { h.d.childEvent(h.PID, news) })
		g.Wait()
	}
	stream, is := map[kind]int{kindTTYOutput: 0, kindStdout: 1, kindStderr: 2}[k]
	if !is {
		return true
	} else if len(data) == 0 { // closed there: who reads here is told
		h.closeStream(h.d.journals.shelf, stream)
		return true
	}
	_, err := interruptible{h.files[stream], h.d.ending}.Write(data)
	return err == nil || h.Moved // else nobody reads any more; the end of the link tells the writers
}

// tellHeirs passes a signal of the terminal of a process on to the children that it has left on its way.
func (d *forwarderSet) tellHeirs(pid int32, info *sys.Siginfo) {
	d.mu.Lock()
	heirs := slices.Collect(maps.Keys(d.heirs))
	d.mu.Unlock()
	for _, h := range heirs {
		if h.PID == pid && h.Moved {
			h.send(infoFrame(info))
		}
	}
}
