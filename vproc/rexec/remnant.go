package rexec

import (
	"cmp"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/vproc/inject"
	"ssi/vproc/surrogate"
)

// A process that leaves another node than its home may have its parent there, or children. Then it leaves a surrogate
// there, too: a remnant. To its parent that is a mirror (standin.Family). Of its children it tells its home, by the
// link of the command that it was (heir.go). When the process comes back it takes the place of its remnant. Its
// signals are passed on (signalled.go).

// reviewTime is how often it is looked whether anybody needs one.
const reviewTime = 2 * time.Second

// remnant is such a surrogate.
type remnant struct {
	pid  int32
	was  *command      // that tells of its children; may be nil
	over chan struct{} // closed when it has ended, or is its process again

	mu sync.Mutex                        // before the locks of Places and of the command
	p  atomic.Pointer[surrogate.Process] // changes while mu is held; nil: its process is being made in it
}

// intermediateTable keeps the intermediate surrogates of this node for as long as relatives need them.
type intermediateTable struct {
	*daemonEnv
	nodeLink *news
	procs    *processTable
	programs *programStore

	remnants map[int32]*remnant
	expected map[int32]int // number of incoming migrations, by PID
}

// needsRemnant reports whether a process of another node has relatives here that would miss it. Those that leave with
// it do not count as its parent.
func (d *intermediateTable) needsRemnant(pid int32, leaves func(pid int32) bool) bool {
	own, _ := proc.RelativesOf(pid)
	return len(d.dependants(pid)) > 0 || d.watches(own.Parent) && (!leaves(own.Parent) || d.isHome(own.Parent))
}

// daemonEnv is what all components of a Daemon share. Its mutex, handlers.mu, guards their tables.
type daemonEnv struct {
	*handlers
	c     DaemonConfig
	log   *slog.Logger
	tasks sync.WaitGroup // goroutines other than handlers
}

func (d *daemonEnv) isHome(pid int32) bool { return id.PID(pid).Home() == d.c.Node }

// watches reports whether a parent is one that waits for its children here, or is going to: when it is home again, or
// has arrived.
func (d *intermediateTable) watches(parent int32) bool {
	d.mu.Lock()
	expected, retired := d.expected[parent] > 0, d.remnants[parent] != nil
	d.mu.Unlock()
	return expected || inCluster(parent) && !retired && !d.c.Places.Stands(parent) &&
		(!surrogate.Is(int(parent)) || d.isHome(parent))
}

// expect prepares for a process that arrives, until done is called. Remnants that nobody needs end; from then on those
// of its children stay, for it would take their end for that of the child.
func (d *intermediateTable) expect(pid int32) (done func()) {
	count := func(n int) {
		d.mu.Lock()
		defer d.mu.Unlock()
		if d.expected[pid] += n; d.expected[pid] == 0 {
			delete(d.expected, pid)
		}
	}
	d.reviewAll()
	count(1)
	for _, child := range proc.Children(pid) {
		d.withRemnant(child, func(*remnant) {}) // one that was ending has ended
	}
	if r := d.remnant(pid); r != nil {
		d.review(r, r.p.Load()) // and is reaped
	}
	return func() { count(-1) }
}

// dependants is the children of a process that live, and are more than mirrors.
func (d *intermediateTable) dependants(pid int32) []int32 {
	return slices.DeleteFunc(proc.Children(pid), func(child int32) bool {
		_, ended := proc.Zombie(child)
		return ended || d.c.Places.Mirrors(child) || d.remnant(child) != nil && len(d.dependants(child)) == 0
	})
}

func (d *intermediateTable) remnant(pid int32) *remnant {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.remnants[pid]
}

// retire makes a process that stands still a remnant; it is as it was if that fails. was is its command, if that has a
// caller to tell.
// done is called before that command hears of its end.
func (d *intermediateTable) retire(p *inject.Process, was *command, token [tokenSize]byte, done func(*remnant)) error {
	program, err := d.programs.offerSurrogate(p.PID)
	if err == nil {
		err = p.Exec(program, []string{surrogate.Name}, []string{tokenVariable(token)})
	}
	if err != nil {
		return err
	}
	pid := int32(p.PID)
	signals := d.newPasser(pid)
	_ = p.Detach() // else it was killed
	d.mu.Lock()
	r := cmp.Or(d.remnants[pid], &remnant{pid: pid, was: was, over: make(chan struct{})})
	d.remnants[pid] = r
	command := d.procs.running[pid]
	delete(d.procs.running, pid)
	d.mu.Unlock()
	if done(r); command != nil {
		d.procs.ended(command, proc.Exit{PID: pid})
	}
	d.nodeLink.TellStandIn(pid, true)
	for _, child := range d.c.Places.MirrorsOf(pid) { // nobody is going to tell them anything
		_ = d.c.Places.Mirror(pid, child, unix.WaitStatus(unix.SIGKILL))
	}
	d.keepRemnant(r, signals)
	return nil
}

// keepRemnant holds one until nobody needs it, or its process comes. The next daemon hangs it up.
func (d *intermediateTable) keepRemnant(r *remnant, signals *passer) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if pidfd, err := unix.PidfdOpen(int(r.pid), 0); err == nil {
		_, _ = d.procs.notes.Put(r.pid, pidfd, ""), unix.Close(pidfd)
	}
	p, err := surrogate.Hold(int(r.pid), func() { d.withdrawCalls(r.pid) })
	if err != nil {
		d.log.Warn("a process that has left seems killed to its relatives here", "op", "migrate", "err", err)
		_ = unix.Kill(int(r.pid), unix.SIGKILL)
		d.forgetRemnant(r, true)
		return
	}
	_ = p.Shed(surrogate.Name) // else it was killed
	r.p.Store(p)
	d.tasks.Go(func() {
		for d.review(r, p) {
			signals.passNext(p)
		}
		signals.passRest(p)
	})
}

// review tells of the children of a remnant, and ends it if nobody needs it. It reports whether p is still to be held.
func (d *intermediateTable) review(r *remnant, p *surrogate.Process) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.p.Load() != p || p == nil {
		return false
	}
	d.procs.reap(p, func(news childEnd) {
		if r.was != nil && r.was.await(r.was.exited) { // an heir has the link then
			news.tell(r.was.write)
		}
	})
	if own, _ := proc.RelativesOf(r.pid); !d.ending() && !closed(p.Done()) &&
		(len(proc.Children(r.pid)) > 0 || d.watches(own.Parent)) {
		return true
	}
	d.endRemnant(r, unix.WaitStatus(unix.SIGKILL))
	return false
}

// reviewAll ends the remnants that nobody needs, at once: their numbers may be wanted.
func (d *intermediateTable) reviewAll() {
	for again := true; again; {
		d.mu.Lock()
		all := slices.Collect(maps.Values(d.remnants))
		d.mu.Unlock()
		again = false
		for _, r := range all {
			p := r.p.Load()
			again = p != nil && !d.review(r, p) || again // its parent may have been there for it alone
		}
	}
}

// endRemnant ends one that is held, as wait(2) is to tell; its lock is held.
func (d *intermediateTable) endRemnant(r *remnant, ws unix.WaitStatus) {
	r.p.Swap(nil).Exit(ws)
	d.forgetRemnant(r, true)
}

func (d *intermediateTable) forgetRemnant(r *remnant, ended bool) {
	d.mu.Lock()
	delete(d.remnants, r.pid)
	d.mu.Unlock()
	if close(r.over); ended {
		d.nodeLink.TellStandIn(r.pid, false)
		d.procs.notes.Drop(r.pid)
		d.c.Places.Release(r.pid)
	}
}

// withRemnant calls f with that of a process, if it has one that is held.
func (d *intermediateTable) withRemnant(pid int32, f func(*remnant)) {
	if r := d.remnant(pid); r != nil {
		r.mu.Lock()
		defer r.mu.Unlock()
		if r.p.Load() != nil {
			f(r)
		}
	}
}

// gone is told that a process has ended at its home. A mirror waits to hear how.
func (d *intermediateTable) gone(pid int32) {
	d.c.Places.Gone(pid)
	d.withRemnant(pid, func(r *remnant) {
		if own, _ := proc.RelativesOf(pid); !d.watches(own.Parent) {
			d.endRemnant(r, unix.WaitStatus(unix.SIGKILL))
		}
	})
}

// surrogateCalls makes system calls in surrogates of either kind, for iod and for package standin.
type surrogateCalls struct {
	*daemonEnv
	callers       *callerHost
	intermediates *intermediateTable
	programs      *programStore
}

// surrogateOf is the one that this role holds of a process, or nil.
func (d *surrogateCalls) surrogateOf(pid int32) (p *surrogate.Process) {
	if h := d.callers.holder(pid); h != nil {
		return h.surrogate()
	}
	if r := d.intermediates.remnant(pid); r != nil {
		return r.p.Load()
	}
	return nil
}

// InSession is that of standin.Surrogates.
func (d *surrogateCalls) InSession(session int32) int32 {
	d.mu.Lock()
	all := slices.AppendSeq(slices.Collect(maps.Keys(d.callers.held)), maps.Keys(d.intermediates.remnants))
	d.mu.Unlock()
	for _, pid := range all {
		if own, _ := proc.RelativesOf(pid); own.Session == session {
			return pid
		}
	}
	return 0
}

// Fork is that of standin.Surrogates.
func (d *surrogateCalls) Fork(parent, pid int32, orphan bool) error {
	p := d.surrogateOf(parent)
	if p == nil {
		return fmt.Errorf("process %d: %w", parent, unix.EEXIST)
	}
	idle, remove, err := d.programs.offerIdle(p.PID)
	if err != nil {
		return err
	}
	defer remove()
	program, err := d.programs.offerSurrogate(p.PID)
	if err != nil {
		return err
	}
	return p.Fork(int(pid), orphan, idle, program)
}
