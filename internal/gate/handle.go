package gate

import (
	"context"
	"errors"
	"os"
	"strconv"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/call"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

// caught is one call that waits for its answer.
type caught struct {
	g *Gate
	l *listener
	i int              // its slot
	n sys.Notification // a copy: the caller cannot change it, but the slot is cleared

	who     identity // of the caller, if the call still waits after it was found out; not of one about a path
	unknown error    // why it is not known

	mu       sync.Mutex
	answered bool
}

// manyCalls is how many calls get a worker each after one that took long, or that followed another thread's: then
// calls come at the same time.
const manyCalls = 100

// begin handles the call in slot i, which it frees in the end. It is called by the receiver, and does the work itself
// or gives it to a worker; ok is false if it took so long that another goroutine receives now. A call that is handled
// again has its place: it may be done.
func (g *Gate) begin(l *listener, i int, again bool) (ok bool) {
	c := &caught{g: g, l: l, i: i, n: *g.journal.notification(i)}
	row := g.rows.of(&c.n)
	ended := true
	switch {
	case g.rows.ipc[deskNumber(&c.n)] && c.n.TID != 0:
		g.pass(c, again)
	case row == nil || c.n.TID == 0: // a filter of another version; a stranger
		c.goOn()
	case row.Nr == call.LandlockRestrictSelf:
		c.enterDomain()
	case aboutPath(row), aboutStorage(row):
		ended = false
	default:
		nested, err := l.known.nested(c.n.TID)
		if ended = err == nil && c.quick(row, nested); !ended {
			c.who, c.unknown = l.known.of(c.n.TID)
		}
	}
	if ended {
		g.journal.release(i)
		return true
	}
	if again || l.busy(row, c.n.TID) {
		l.hand(job{c, row, again})
		return true
	}
	piece := c.n.ID | 1<<63 // not 0
	l.relief.Begin(piece)
	done := c.slow(row, false)
	ok = l.relief.End(piece)
	if done {
		g.journal.release(i)
	}
	return ok
}

// busy tells whether a call is for a worker. To wake one takes longer than most calls, also to other nodes, but
// several of these are to be under way at a time.
func (l *listener) busy(row *call.Call, tid uint32) bool {
	if !aboutPath(row) {
		if l.last != tid && l.last != 0 {
			l.many.Store(manyCalls)
		}
		l.last = tid
	}
	return l.many.Load() > 0 && l.many.Add(-1) >= 0
}

// valid tells, by a nil error, that the call still waits: what was found under the
// caller's number was the caller's.
func (c *caught) valid() error { return sys.NotificationValid(c.l.fd, c.n.ID) }

// quick ends a call that needs nothing from its caller, if that can be done at once.
// That is so too for a call with memory that the caller's kernel is to go on with, or
// that fails. It does not ask whether the call still waits: if not, the kernel refuses the answer,
// and nothing else was done with what was found under the caller's number.
func (c *caught) quick(row *call.Call, nested bool) bool {
	memory := row.Mem[0].Dir != 0
	if c.g.quick == nil || memory && row.Class == call.Always {
		return false
	}
	if nested { // the numbers it knows are its namespace's own
		c.goOn()
		return true
	}
	f := newFrame(row, &c.n)
	who := call.Caller{Node: c.g.node, TID: int32(c.n.TID)}
	if int32(f.args[row.PID]) == 0 && row.Nr < call.SsiInfo { // it may mean the caller's group
		pgid, err := unix.Getpgid(int(c.n.TID))
		if err != nil {
			return false
		}
		who.PGID = int32(pgid)
	}
	if row.Class == call.Used {
		who.PID = c.l.known.process(c.n.TID)
	}
	o, ok := c.g.quick(&call.Request{Nr: row.Nr, Args: f.args, Caller: who, Origin: c.origin()})
	if !ok || memory && !o.Continue && o.Reply.Errno == 0 {
		return false
	}
	c.conclude(f, nil, &o)
	if o.File != nil {
		_ = o.File.Close()
	}
	return true
}

// slow does the rest; done is false if the call is left to the next daemon.
func (c *caught) slow(row *call.Call, again bool) (done bool) {
	if aboutPath(row) {
		c.look(row, again)
		return true
	}
	if aboutStorage(row) {
		return c.store(row, again)
	}
	who := &c.who
	switch {
	case c.unknown != nil:
		if c.valid() == nil {
			c.g.log.Error("cannot identify the caller of a system call", "call", row.Name, "error", c.unknown)
			c.fail(unix.EAGAIN)
		}
		return true
	case who.nested:
		c.goOn()
		return true
	case who.by != free && row.Nr.Acts():
		c.keepHere(row, who.PID, who.by)
		return true
	case !c.g.enter(who.UID, again):
		c.fail(unix.EAGAIN)
		return true
	}
	defer c.g.users.Give(who.UID)
	return c.execute(row, who.Caller)
}

func (c *caught) origin() call.Origin {
	return call.Origin{Node: c.g.node, Incarnation: c.g.journal.incarnation, Seq: c.g.journal.seq(c.i)}
}

// execute reads what the call needs, asks the handler and answers; done is false if
// the call is left to the next daemon.
func (c *caught) execute(row *call.Call, who call.Caller) (done bool) {
	f := newFrame(row, &c.n)
	m := &taskMemory{tid: int(c.n.TID), proc: "/proc/" + strconv.Itoa(int(c.n.TID)), valid: c.valid}
	var file *os.File
	if row.Class == call.File || row.Class == call.Duplicate {
		var ours bool
		var err error
		file, ours, err = callerFile(int(c.n.TID), int32(f.args[0]), c.valid,
			(&call.Request{Nr: row.Nr, Args: f.args}).SendsMigrate())
		switch {
		case errors.Is(err, errGone):
			return true
		case err != nil:
			c.g.log.Error("cannot identify a caller's file", "call", row.Name, "error", err)
			c.fail(unix.EAGAIN)
			return true
		case ours:
			c.goOn()
			return true
		}
		defer func() { _ = file.Close() }()
	}
	r, e := f.request(m)
	if c.valid() != nil {
		return true
	}
	if e != 0 {
		c.fail(e)
		return true
	}
	r.Caller, r.File = who, file
	r.Origin = c.origin()
	o := c.askThroughOutages(r)
	if o.File != nil {
		defer func() { _ = o.File.Close() }()
	}
	if c.g.ctx.Err() != nil {
		return false // it may have failed just because of that
	}
	c.conclude(f, m, &o)
	return true
}

// askThroughOutages repeats ask while it times out because of a network outage and the caller still waits.
func (c *caught) askThroughOutages(r *call.Request) call.Outcome {
	const pause = 100 * time.Millisecond
	for repeated := false; ; repeated = true {
		var occurred func() bool
		if c.g.watchOutage != nil {
			occurred = c.g.watchOutage(r)
		}
		o := c.ask(r)
		if o.Reply.Errno == unix.ETIMEDOUT && occurred != nil && occurred() && retry.Pause(c.g.ctx, pause) == nil &&
			c.valid() == nil {
			continue
		}
		if repeated && c.g.ctx.Err() != nil { // the next daemon may join a cluster that has reused the target's PID
			c.fail(unix.ETIMEDOUT)
		}
		return o
	}
}

// ask lets the handler decide. If that takes too long the caller is told so.
func (c *caught) ask(r *call.Request) call.Outcome {
	ctx, cancel := context.WithTimeout(c.g.ctx, c.g.limits.time)
	defer cancel()
	late := time.AfterFunc(c.g.limits.time+c.g.limits.late, func() {
		c.g.log.Error("an intercepted system call is taking too long", "call", r.Nr.String(), "after", c.g.limits.time)
		c.fail(unix.ETIMEDOUT)
	})
	defer late.Stop()
	return c.g.handler.Handle(ctx, r)
}

// conclude answers the call with its outcome.
func (c *caught) conclude(f *frame, m memory, o *call.Outcome) {
	switch {
	case o.Continue:
		c.goOn()
		return
	case o.File != nil:
		if at, e := c.g.ids.number(c.n.TID); e != 0 {
			c.fail(e)
		} else {
			c.give(o.File, at, o.CloseOnExec)
		}
		return
	}
	e := o.Reply.Errno
	if e > maxErrno {
		e = unix.EIO
	}
	if we := f.write(m, o.Reply.Out); we != 0 {
		e = we
	}
	c.answer(func() error {
		return sys.AnswerNotification(c.l.fd, c.n.ID, f.result(o.Reply.Ret), e)
	})
}

// maxErrno is MAX_ERRNO of the kernel.
const maxErrno = 4095

// answer calls send, once in the life of the call. The slot stays in use.
func (c *caught) answer(send func() error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.answered {
		return
	}
	c.answered = true
	if err := send(); err != nil && !errors.Is(err, unix.ENOENT) {
		c.g.log.Error("cannot answer an intercepted system call", "listener", c.l.number, "error", err)
	}
	c.g.journal.clear(c.i)
}

func (c *caught) goOn() {
	c.answer(func() error { return sys.ContinueNotification(c.l.fd, c.n.ID) })
}

func (c *caught) fail(e syscall.Errno) {
	c.answer(func() error { return sys.AnswerNotification(c.l.fd, c.n.ID, 0, e) })
}

// give answers with a file as the caller's descriptor at, or with the reason why he cannot take it.
func (c *caught) give(f *os.File, at int, closeOnExec bool) {
	c.answer(func() error { return answerWithFile(c.l.fd, c.n.ID, f, at, closeOnExec) })
}

func answerWithFile(listener int, id uint64, f *os.File, at int, closeOnExec bool) error {
	err := sys.Control(f, func(fd int) error { return sys.AnswerWithFile(listener, id, fd, at, closeOnExec) })
	var e syscall.Errno
	switch {
	case err == nil || errors.Is(err, unix.ENOENT):
		return err
	case errors.As(err, &e):
		return sys.AnswerNotification(listener, id, 0, e)
	}
	return errors.Join(err, sys.AnswerNotification(listener, id, 0, unix.EIO))
}
