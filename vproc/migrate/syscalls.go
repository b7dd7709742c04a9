package migrate

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/call"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/vproc/image"
	"ssi/vproc/inject"
	"ssi/vproc/internal/poll"
	"ssi/vproc/surrogate"
)

// pendingCall is the system call by which a process requested its own migration. The thread cannot be stopped until
// the seccomp supervisor answers. That answer is EAGAIN, which the program sees only if this daemon is killed.
type pendingCall struct {
	Thread  int
	Result  int64      // the return value on the target
	Refusal unix.Errno // the error if the migration fails; 0 means ErrnoOf
	Perf    bool       // the call is perf_event_open(2)
}

// refuse makes the system call fail. c may be nil.
func (c *pendingCall) refuse(p *inject.Process, cause error) {
	if c == nil || cause == nil {
		return
	}
	if t := p.Thread(c.Thread); t != nil {
		t.Registers.AX = uint64(-int64(c.errno(cause)))
	}
}

func (c *pendingCall) errno(cause error) unix.Errno {
	if c.Refusal != 0 {
		return c.Refusal
	}
	return ErrnoOf(cause)
}

// ErrnoOf maps a migration error to the result of a system call.
func ErrnoOf(cause error) unix.Errno {
	switch errno.KindOf(cause) {
	case errno.NotFound, errno.Invalid:
		return unix.EINVAL
	case errno.Permission:
		return unix.EPERM
	case errno.Unavailable, errno.Fenced, errno.Timeout:
		return unix.EHOSTDOWN
	case errno.Exists, errno.Full:
		return unix.EAGAIN
	}
	return unix.EOPNOTSUPP
}

// Migrate serves the migrate system call. The seccomp supervisor must answer promptly with the result.
func (co *Coordinator) Migrate(pid id.PID, tid int, to id.Node) unix.Errno {
	return co.serveCall(pid, to, &pendingCall{Thread: tid}, co.migrate)
}

// Follow migrates a process to a node, where it repeats its intercepted system call. If the migration fails, the call
// fails with refusal. Children that inherited its files migrate too, if permitted: perf(1) has already forked its
// command, which shares a file that perf will seek in.
func (co *Coordinator) Follow(r *call.Request, by api.Peer, to id.Node, refusal unix.Errno) unix.Errno {
	own := &pendingCall{Thread: int(r.Caller.TID), Result: inject.Again, Refusal: refusal,
		Perf: r.Nr == call.PerfEventOpen}
	return co.serveCall(id.PID(r.Caller.PID), to, own, func(ctx context.Context, m *source) error {
		if err := co.check(m); err != nil {
			return err
		}
		g := group{m}
		for _, child := range image.Inheritors(int(m.PID)) {
			order := order{PID: id.PID(child), To: to, By: by, NoPrecopy: true}
			if c := (&source{order: order}); len(g) < maxGroupSize && co.check(c) == nil {
				g = append(g, c)
			}
		}
		return co.attemptAll(ctx, g)
	})
}

// Fork serves the system call rfork, as Migrate does.
func (co *Coordinator) Fork(pid id.PID, tid int, to id.Node) unix.Errno {
	return co.serveCall(pid, to, &pendingCall{Thread: tid}, co.fork)
}

// serveCall starts move, and returns when move has finished or is waiting for the process to stop.
func (co *Coordinator) serveCall(pid id.PID, to id.Node, c *pendingCall,
	move func(context.Context, *source) error) unix.Errno {
	answer := make(chan unix.Errno, 2)
	m := &source{PID: pid, To: to, Call: c,
		interrupted: sync.OnceFunc(func() { answer <- unix.EAGAIN })}
	if !co.c.Go(func() {
		err := move(co.lifetime, m)
		if err == nil {
			answer <- 0
			return
		}
		co.c.Log.Info("migration requested by a system call failed",
			"op", "migrate", "pid", pid, "peer", to, "err", err)
		answer <- c.errno(err)
	}) {
		return unix.EAGAIN
	}
	return <-answer
}

// fork forks a process and migrates the child. If that fails, the parent never sees the child.
func (co *Coordinator) fork(ctx context.Context, m *source) error {
	if err := co.check(m); err != nil {
		return err
	}
	if m.Fork = true; m.To == co.c.Node {
		return co.submit(ctx, group{m}, false)
	}
	return co.connectAndSubmit(ctx, group{m})
}

// fork performs an order with Fork set. It must run on a dedicated thread.
func (eng *Engine) fork(m *source) (err error) {
	ctx := eng.ctx
	m.began = time.Now()
	var surveying sync.WaitGroup
	var surveyErr error
	if pid := m.PID; m.To != eng.c.Node { // the child will have the same mounts
		surveying.Go(func() { surveyErr = m.readAhead(eng, pid) })
	}
	defer func() { surveying.Wait(); m.endAhead() }()
	parent, err := image.Seize(ctx, int(m.PID), m.interrupted)
	if err != nil {
		return err
	}
	call := m.Call
	release := sync.OnceValue(parent.Release)
	defer func() {
		call.refuse(parent, err)
		err = errors.Join(err, release())
	}()
	thread := parent.Thread(call.Thread)
	if thread == nil {
		return inject.ErrEnded
	}
	child, err := thread.Fork(ctx)
	if e := unix.Errno(0); errors.As(err, &e) {
		call.Refusal = e // the error of fork(2)
	}
	if err != nil {
		return err
	}
	if m.To == eng.c.Node {
		return child.Release()
	}
	m.PID, m.Call = id.PID(child.PID), &pendingCall{Thread: child.PID}
	if m.Inode, err = inodeOf(m.PID); err == nil {
		m.files, err = eng.steering.Depart(child.PID, m.To)
	}
	if err == nil {
		m.p, m.Guest, m.running = child, false, func() { _ = release() } // which is called again for its error
		defer func() { m.snapshot.Close() }()
		group{m}.openEarly(eng)
		if surveying.Wait(); surveyErr != nil {
			err = surveyErr
		} else {
			err = group{m}.migrateFrozen(eng)
		}
		if err != nil {
			m.files.End(false)
			m.record.Drop()
		}
	}
	if err != nil {
		child.End()
		_, _ = thread.Call("", unix.SYS_WAIT4, child.PID, 0, 0, 0)
	}
	return err
}

// gotoTimeout is how long a write to /proc/PID/goto waits for the result. It is also how long a process that writes
// its own file is retried, because a shell has a child most of the time.
const gotoTimeout = 2 * time.Second

// Goto serves a write to /proc/PID/goto. A slow migration returns EINPROGRESS and continues. A process that writes its
// own file migrates after closing it.
func (co *Coordinator) Goto(pid id.PID, to id.Node, uid uint32) unix.Errno {
	order := order{PID: pid, To: to, By: api.Peer{UID: uid}}
	if err := co.check(&source{order: order}); err != nil {
		return ErrnoOf(err)
	}
	answer := make(chan unix.Errno, 2)
	if !co.c.Go(func() {
		err := errors.New("it keeps /proc/PID/goto open")
		attempt := func() error { return co.migrate(co.lifetime, &source{order: order}) }
		move := func() bool { err = co.ThroughOutages(co.lifetime, to, 0, attempt); return err == nil }
		if hasGoto(pid) {
			answer <- 0
			poll.Until(co.lifetime, gotoTimeout, func() bool { return !hasGoto(pid) && move() })
		} else {
			move()
		}
		if err != nil {
			co.c.Log.Info("migration requested through /proc/PID/goto failed",
				"op", "migrate", "pid", pid, "peer", to, "err", err)
			answer <- ErrnoOf(err)
			return
		}
		answer <- 0
	}) {
		return unix.EAGAIN
	}
	select {
	case e := <-answer:
		return e
	case <-time.After(gotoTimeout):
		return unix.EINPROGRESS
	}
}

// MayMove returns an error if a user may not migrate a local process. For a process that may be being restored into
// its surrogate, only the real UID is known; the migration checks again.
func MayMove(pid id.PID, by api.Peer) error {
	isSurrogate := surrogate.Is(int(pid)) // check first: a surrogate goes on to be traced
	status, _ := proc.File(int(pid), "status")
	if (isSurrogate || string(proc.Field(status, "TracerPid")) != "0") &&
		strings.HasPrefix(string(proc.Field(status, "Uid")), fmt.Sprint(by.UID, "\t")) {
		return nil
	}
	return (&order{PID: pid, By: by}).checkPermission()
}

// Move migrates a local process on behalf of a user.
func (co *Coordinator) Move(ctx context.Context, pid id.PID, to id.Node, by api.Peer) error {
	order := order{PID: pid, To: to, By: by}
	return co.migrate(ctx, &source{order: order})
}

// hasGoto reports whether a process has any /proc/PID/goto open.
func hasGoto(pid id.PID) bool {
	fds, _ := proc.Numbers(fmt.Sprintf("/proc/%d/fd", pid)) // empty if the process has exited
	return slices.ContainsFunc(fds, func(fd int) bool {
		file, _ := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", pid, fd))
		return strings.HasPrefix(file, "/proc/") && strings.HasSuffix(strings.TrimSuffix(file, " (deleted)"), "/goto")
	})
}
