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

// A process that migrates from a node other than its home may have a parent or children there. It then leaves an
// intermediate surrogate behind. To the parent, this acts as a mirror (standin.Family). It reports the children's
// state to the home node over the old command's link (forwarder.go), and forwards signals (intermediate_signals.go).
// If the process returns, it replaces the intermediate surrogate.

// collectInterval is how often to check whether an intermediate surrogate is still needed.
const collectInterval = 2 * time.Second

// intermediate is an intermediate surrogate.
type intermediate struct {
	pid     int32
	command *command      // the old command, whose link carries child events; may be nil
	done    chan struct{} // closed when the surrogate has exited or become the process again

	holder   bool     // see holders.go; constant once it is in the table
	migrated [][]byte // for a holder, see signalForwarder.known

	unsettled atomic.Bool // the previous rexecd has borrowed it, and it is not held yet

	mu sync.Mutex                        // acquired before the locks of Places and of the command
	p  atomic.Pointer[surrogate.Process] // written under mu; nil while the process is being restored into it

	mayBeStopped bool // for a holder, see mirrorState; guarded by mu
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

// needed reports whether a process has relatives here that need an intermediate surrogate. A parent that leaves with
// it does not count, unless this is the parent's home.
func (it *intermediateTable) needed(pid int32, leaves func(pid int32) bool) bool {
	own, _ := proc.RelativesOf(pid)
	return len(it.dependants(pid)) > 0 || it.parentWaits(own.Parent) && (!leaves(own.Parent) || it.isHome(own.Parent))
}

// parentWaits reports whether a parent waits for its children on this node, or will once it has arrived or returned
// home.
func (it *intermediateTable) parentWaits(parent int32) bool {
	it.mu.Lock()
	expected, isIntermediate := it.expectsLocked(parent), it.byPID[parent] != nil
	it.mu.Unlock()
	return expected || protocol.IsClusterPID(parent) && !isIntermediate && !it.c.Places.Stands(parent) &&
		(!surrogate.Is(int(parent)) || it.isHome(parent))
}

// expect prepares for an arriving process by ending unneeded intermediate surrogates. Until done is called, those of
// its children are kept, because the process would mistake their exit for the child's.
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
		it.with(child, func(*intermediate) {}) // wait for one that is ending
	}
	if r := it.lookup(pid); r != nil {
		it.collect(r, r.p.Load()) // reap those that have ended
	}
	return func() { count(-1) }
}

// expects reports whether a process is migrating to this node.
func (it *intermediateTable) expects(pid int32) bool {
	it.mu.Lock()
	defer it.mu.Unlock()
	return it.expectsLocked(pid)
}

func (it *intermediateTable) expectsLocked(pid int32) bool {
	return it.expected[pid] > 0 || it.byPID[pid] != nil && it.byPID[pid].unsettled.Load()
}

// dependants returns the live children of a process, except those that only represent remote processes.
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

// convert turns a frozen process into an intermediate surrogate. On error the process is unchanged. was is its
// command, if child events must reach its caller. done is called before the command sees the exit.
func (it *intermediateTable) convert(p *inject.Process, was *command, token [protocol.TokenSize]byte,
	done func(*intermediate)) error {
	return it.convertTo(p, &intermediate{command: was}, token, done)
}

// convertTo is like convert, with the settings in fresh.
func (it *intermediateTable) convertTo(p *inject.Process, fresh *intermediate, token [protocol.TokenSize]byte,
	done func(*intermediate)) error {
	program, err := it.programs.installSurrogate(p.Task())
	if err == nil {
		err = p.Exec(program, []string{surrogate.Name}, []string{protocol.TokenVariable(token)})
	}
	if err != nil {
		return err
	}
	pid := int32(p.PID)
	signals := it.newSignalForwarder(pid)
	_ = p.Detach() // fails only if the process was killed
	fresh.pid, fresh.done = pid, make(chan struct{})
	it.mu.Lock()
	r := cmp.Or(it.byPID[pid], fresh)
	it.byPID[pid] = r
	command := it.procs.running.Remove(pid)
	it.mu.Unlock()
	if done(r); command != nil {
		it.procs.ended(command, proc.Exit{PID: pid})
	}
	it.nodeLink.setPlaceholder(pid, true)
	for _, child := range it.c.Places.MirrorsOf(pid) { // they would get no more events
		_ = it.c.Places.Mirror(pid, child, unix.WaitStatus(unix.SIGKILL))
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	it.hold(r, signals)
	return nil
}

// hold keeps an intermediate surrogate until it is unneeded or its process returns. r.mu must be held.
func (it *intermediateTable) hold(r *intermediate, signals *signalForwarder) {
	record := intermediateRecord
	if r.command != nil {
		record += r.command.p.session
	}
	if pidfd, err := unix.PidfdOpen(int(r.pid), 0); err == nil {
		it.noteKillable(signals, pidfd)
		_, _ = it.procs.records.Put(r.pid, pidfd, record), unix.Close(pidfd)
	}
	if it.borrowed().Drop(r.pid); r.holder {
		signals.all, signals.known = true, r.migrated
	}
	p, err := surrogate.Hold(int(r.pid), surrogate.Hooks{Ended: func(killed bool) {
		if killed {
			signals.kill()
		}
		it.cleanUpIPC(r.pid)
	}})
	if err != nil {
		it.log.Warn("cannot hold an intermediate surrogate; killing its process",
			"op", "migrate", "err", err)
		_ = unix.Kill(int(r.pid), unix.SIGKILL)
		it.forget(r, true)
		it.tasks.Go(func() { signals.kill() })
		return
	}
	_ = p.Shed(surrogate.Name) // fails only if the process was killed
	r.p.Store(p)
	r.unsettled.Store(false)
	it.tasks.Go(func() {
		for it.collect(r, p) {
			signals.forwardNext(p)
		}
		for signals.forwardNext(p) { // the signals that remain after an exit or a release
		}
	})
}

// collect reports the child events of an intermediate surrogate, and ends it if it is unneeded. It returns whether p
// must still be held.
func (it *intermediateTable) collect(r *intermediate, p *surrogate.Process) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.p.Load() != p || p == nil {
		return false
	}
	tell := func(ev childEvent) {
		if r.command != nil && r.command.await(r.command.exited) { // an output forwarder has the link by then
			ev.send(r.command.write)
		}
	}
	it.procs.retell(r.pid, tell)
	it.procs.reap(p, tell)
	if own, _ := proc.RelativesOf(r.pid); !it.closing() && !poll.Closed(p.Done()) &&
		it.stillNeeded(r, own.Parent) {
		return true
	}
	it.end(r, unix.WaitStatus(unix.SIGKILL))
	return false
}

func (it *intermediateTable) stillNeeded(r *intermediate, parent int32) bool {
	if r.holder {
		return !it.shuttingDown() // which waits for all processes
	}
	return len(proc.Children(r.pid)) > 0 || it.parentWaits(parent)
}

// collectAll ends all unneeded intermediate surrogates now, to free their PIDs. It omits the holders,
// which are always needed, and of which a drained node has one for each of its processes.
func (it *intermediateTable) collectAll() {
	for again := true; again; {
		it.mu.Lock()
		all := slices.Collect(maps.Values(it.byPID))
		it.mu.Unlock()
		again = false
		for _, r := range all {
			p := r.p.Load()
			again = p != nil && !r.holder && !it.collect(r, p) || again // its parent may now be unneeded too
		}
	}
}

// end makes a held intermediate surrogate exit with status ws. r.mu must be held.
func (it *intermediateTable) end(r *intermediate, ws unix.WaitStatus) {
	it.killable().Drop(r.pid)
	r.p.Swap(nil).Exit(ws)
	it.forget(r, true)
}

func (it *intermediateTable) forget(r *intermediate, ended bool) {
	it.killable().Drop(r.pid)
	it.mu.Lock()
	delete(it.byPID, r.pid)
	it.mu.Unlock()
	if close(r.done); ended {
		it.nodeLink.setPlaceholder(r.pid, false)
		it.procs.records.Drop(r.pid)
		it.c.Places.Release(r.pid)
	}
}

// with calls f with the locked intermediate surrogate of a process, if one is held.
func (it *intermediateTable) with(pid int32, f func(*intermediate)) {
	if r := it.lookup(pid); r != nil {
		r.mu.Lock()
		defer r.mu.Unlock()
		if r.p.Load() != nil {
			f(r)
		}
	}
}

// exitedAtHome handles the exit of a process on its home node. A mirror stays until its exit status arrives.
func (it *intermediateTable) exitedAtHome(pid int32) {
	it.c.Places.Gone(pid)
	it.with(pid, func(r *intermediate) {
		if own, _ := proc.RelativesOf(pid); !r.holder && !it.parentWaits(own.Parent) {
			it.end(r, unix.WaitStatus(unix.SIGKILL))
		}
	})
}
