package rexec

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/vproc/inject"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/surrogate"
)

// A process that leaves another node than its home may have its parent there, or children. Then it leaves a surrogate
// there, too: a remnant. To its parent that is a mirror (standin.Family). Of its children it tells its home, by the
// link of the command that it was (heir.go). When the process comes back it takes the place of its remnant. Its
// signals are passed on (signalled.go).

// reviewTime is how often it is looked whether anybody needs one.
const collectInterval = 2 * time.Second

// remnant is such a surrogate.
type intermediate struct {
	pid     int32
	command *command      // that tells of its children; may be nil
	done    chan struct{} // closed when it has ended, or is its process again

	mu sync.Mutex                        // before the locks of Places and of the command
	p  atomic.Pointer[surrogate.Process] // changes while mu is held; nil: its process is being made in it
}

// intermediateTable keeps the intermediate surrogates of this node for as long as relatives need them.
type intermediateTable struct {
	*daemonEnv
	nodeLink *nodeLink
	procs    *processTable
	programs *programStore

	byPID    map[int32]*intermediate
	expected map[int32]int // number of incoming migrations, by PID
}

// needsRemnant reports whether a process of another node has relatives here that would miss it. Those that leave with
// it do not count as its parent.
func (it *intermediateTable) needed(pid int32, leaves func(pid int32) bool) bool {
	own, _ := proc.RelativesOf(pid)
	return len(it.dependants(pid)) > 0 || it.parentWaits(own.Parent) && (!leaves(own.Parent) || it.isHome(own.Parent))
}

// watches reports whether a parent is one that waits for its children here, or is going to: when it is home again, or
// has arrived.
func (it *intermediateTable) parentWaits(parent int32) bool {
	it.mu.Lock()
	expected, isIntermediate := it.expected[parent] > 0, it.byPID[parent] != nil
	it.mu.Unlock()
	return expected || protocol.IsClusterPID(parent) && !isIntermediate && !it.c.Places.Stands(parent) &&
		(!surrogate.Is(int(parent)) || it.isHome(parent))
}

// expect prepares for a process that arrives, until done is called. Remnants that nobody needs end; from then on those
// of its children stay, for it would take their end for that of the child.
func (it *intermediateTable) expect(pid int32) (done func()) {
	count := func(n int) {
		it.mu.Lock()
		defer it.mu.Unlock()
		if it.expected[pid] += n; it.expected[pid] == 0 {
			delete(it.expected, pid)
		}
	}
	it.collectAll()
	count(1)
	for _, child := range proc.Children(pid) {
		it.with(child, func(*intermediate) {}) // one that was ending has ended
	}
	if r := it.lookup(pid); r != nil {
		it.collect(r, r.p.Load()) // and is reaped
	}
	return func() { count(-1) }
}

// dependants is the children of a process that live, and are more than mirrors.
func (it *intermediateTable) dependants(pid int32) []int32 {
	return slices.DeleteFunc(proc.Children(pid), func(child int32) bool {
		_, ended := proc.Zombie(child)
		return ended || it.c.Places.Mirrors(child) || it.lookup(child) != nil && len(it.dependants(child)) == 0
	})
}

func (it *intermediateTable) lookup(pid int32) *intermediate {
	it.mu.Lock()
	defer it.mu.Unlock()
	return it.byPID[pid]
}

// retire makes a process that stands still a remnant; it is as it was if that fails. was is its command, if that has a
// caller to tell.
// done is called before that command hears of its end.
func (it *intermediateTable) convert(p *inject.Process, was *command, token [protocol.TokenSize]byte, done func(*intermediate)) error {
	program, err := it.programs.installSurrogate(p.PID)
	if err == nil {
		err = p.Exec(program, []string{surrogate.Name}, []string{protocol.TokenVariable(token)})
	}
	if err != nil {
		return err
	}
	pid := int32(p.PID)
	signals := it.newSignalForwarder(pid)
	_ = p.Detach() // else it was killed
	it.mu.Lock()
	r := cmp.Or(it.byPID[pid], &intermediate{pid: pid, command: was, done: make(chan struct{})})
	it.byPID[pid] = r
	command := it.procs.running[pid]
	delete(it.procs.running, pid)
	it.mu.Unlock()
	if done(r); command != nil {
		it.procs.ended(command, proc.Exit{PID: pid})
	}
	it.nodeLink.setPlaceholder(pid, true)
	for _, child := range it.c.Places.MirrorsOf(pid) { // nobody is going to tell them anything
		_ = it.c.Places.Mirror(pid, child, unix.WaitStatus(unix.SIGKILL))
	}
	it.hold(r, signals)
	return nil
}

// keepRemnant holds one until nobody needs it, or its process comes. The next daemon hangs it up.
func (it *intermediateTable) hold(r *intermediate, signals *signalForwarder) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if pidfd, err := unix.PidfdOpen(int(r.pid), 0); err == nil {
		_, _ = it.procs.records.Put(r.pid, pidfd, ""), unix.Close(pidfd)
	}
	p, err := surrogate.Hold(int(r.pid), func() { it.cleanUpIPC(r.pid) })
	if err != nil {
		it.log.Warn("a process that has left seems killed to its relatives here", "op", "migrate", "err", err)
		_ = unix.Kill(int(r.pid), unix.SIGKILL)
		it.forget(r, true)
		return
	}
	_ = p.Shed(surrogate.Name) // else it was killed
	r.p.Store(p)
	it.tasks.Go(func() {
		for it.collect(r, p) {
			signals.forwardNext(p)
		}
		signals.forwardRest(p)
	})
}

// review tells of the children of a remnant, and ends it if nobody needs it. It reports whether p is still to be held.
func (it *intermediateTable) collect(r *intermediate, p *surrogate.Process) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.p.Load() != p || p == nil {
		return false
	}
	it.procs.reap(p, func(ev childEvent) {
		if r.command != nil && r.command.await(r.command.exited) { // an heir has the link then
			ev.send(r.command.write)
		}
	})
	if own, _ := proc.RelativesOf(r.pid); !it.closing() && !poll.Closed(p.Done()) &&
		(len(proc.Children(r.pid)) > 0 || it.parentWaits(own.Parent)) {
		return true
	}
	it.end(r, unix.WaitStatus(unix.SIGKILL))
	return false
}

// reviewAll ends the remnants that nobody needs, at once: their numbers may be wanted.
func (it *intermediateTable) collectAll() {
	for again := true; again; {
		it.mu.Lock()
		all := slices.Collect(maps.Values(it.byPID))
		it.mu.Unlock()
		again = false
		for _, r := range all {
			p := r.p.Load()
			again = p != nil && !it.collect(r, p) || again // its parent may have been there for it alone
		}
	}
}

// endRemnant ends one that is held, as wait(2) is to tell; its lock is held.
func (it *intermediateTable) end(r *intermediate, ws unix.WaitStatus) {
	r.p.Swap(nil).Exit(ws)
	it.forget(r, true)
}

func (it *intermediateTable) forget(r *intermediate, ended bool) {
	it.mu.Lock()
	delete(it.byPID, r.pid)
	it.mu.Unlock()
	if close(r.done); ended {
		it.nodeLink.setPlaceholder(r.pid, false)
		it.procs.records.Drop(r.pid)
		it.c.Places.Release(r.pid)
	}
}

// withRemnant calls f with that of a process, if it has one that is held.
func (it *intermediateTable) with(pid int32, f func(*intermediate)) {
	if r := it.lookup(pid); r != nil {
		r.mu.Lock()
		defer r.mu.Unlock()
		if r.p.Load() != nil {
			f(r)
		}
	}
}

// gone is told that a process has ended at its home. A mirror waits to hear how.
func (it *intermediateTable) exitedAtHome(pid int32) {
	it.c.Places.Gone(pid)
	it.with(pid, func(r *intermediate) {
		if own, _ := proc.RelativesOf(pid); !it.parentWaits(own.Parent) {
			it.end(r, unix.WaitStatus(unix.SIGKILL))
		}
	})
}
