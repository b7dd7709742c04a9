package rexec

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"ssi/internal/errno"
	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/vproc/image"
	"ssi/vproc/inject"
	"ssi/vproc/socket"
	"ssi/vproc/surrogate"
)

// party is processes that leave this node together; mostly one. All stand still before any is described, and none
// leaves unless the target has made all. What they have in common they have there, too (image.Set).
type group []*source

// maxParty is how many they are.
const maxGroupSize = 128

// way is how a process leaves: its home (leaving), or a node where it is a command (onward).
type route interface {
	// describe returns the command that it is going to be.
	dumpCommand(set *image.Set) (*Request, error)
	// commit ends it here. If that fails it is as it was.
	commit(with group) error
	// goOn has the target let it run.
	resumeCopy() error
	// end is the last, whatever has become of it.
	end(left bool)
}

// busyTime is for how long a process is tried again whose files are in a state that passes.
const busyTimeout = time.Second

func (g group) has(pid int32) bool {
	return slices.ContainsFunc(g, func(m *source) bool { return int32(m.PID) == pid })
}

// sort puts those first that the target makes first: parents before children, and who comes home after all others.
func (g group) sort() {
	for _, m := range g {
		for pid := int32(m.PID); pid > 0 && len(m.lineage) < maxGroupSize; {
			own, _ := proc.RelativesOf(pid)
			m.lineage, pid = append(m.lineage, pid), own.Parent
		}
		slices.Reverse(m.lineage)
	}
	slices.SortStableFunc(g, func(a, b *source) int {
		return cmp.Or(int(Flag(a.goesHome()))-int(Flag(b.goesHome())), len(a.lineage)-len(b.lineage))
	})
}

// leave moves them, or leaves them as they were.
func (g group) migrate(eng *Engine) error {
	first := g[0]
	defer func() { first.pre.Close() }()
	err := g.retryWhileBusy(eng)
	if !errors.Is(err, errPrecopy) {
		return err
	}
	if err := first.sendAhead(); err != nil {
		return err
	}
	return g.retryWhileBusy(eng)
}

func (g group) retryWhileBusy(eng *Engine) (err error) {
	busy, cancel := context.WithTimeout(eng.ctx, busyTimeout)
	defer cancel()
	for range retry.Until(busy, 2*time.Millisecond, 200*time.Millisecond) {
		err = sys.OnThread(func() error { return g.attempt(eng) })
		if g[0].Call != nil || !errors.Is(err, socket.ErrBusy) {
			break
		}
	}
	return err
}

// attempt makes one attempt to migrate the group. It must run on a dedicated thread, for ptrace(2).
func (g group) attempt(eng *Engine) (err error) {
	defer func() { err = g.abort(err) }()
	if err := g.prepare(eng); err != nil {
		return err
	}
	frozen, err := g.freeze(eng)
	if err != nil {
		return err
	}
	return frozen.migrateFrozen(eng)
}

// prepare is step 1. It readies the sockets and other files while the processes still run.
func (g group) prepare(eng *Engine) error {
	for _, m := range g {
		if err := g.ignoreExited(m, m.prepare(eng)); err != nil {
			return err
		}
	}
	return nil
}

// freeze is step 2. It stops the processes and returns them, omitting those that have exited.
func (g group) freeze(eng *Engine) (group, error) {
	if err := g.seize(eng); err != nil {
		return nil, err
	}
	frozen := slices.DeleteFunc(slices.Clone(g), func(m *source) bool { return m.p == nil })
	return frozen, frozen.awaitNewMembers(eng)
}

// dump is step 3. It takes a snapshot of each process, and returns the commands that they will be on the target.
func (g group) dump(eng *Engine, set *image.Set) (requests []*Request, err error) {
	requests = make([]*Request, len(g))
	for i, m := range g {
		if m.route, err = eng.chooseRoute(m); err == nil {
			requests[i], err = m.route.dumpCommand(set)
		}
		if err != nil {
			return nil, g.wrapError(m, err)
		}
	}
	return requests, nil
}

// restore is step 4. It sends the snapshots and waits until the target has a frozen copy of each process.
func (g group) restore(requests []*Request) error {
	for i, m := range g {
		if err := m.send(requests[i]); err != nil {
			g[:i].discardCopies()
			return g.wrapError(m, err)
		}
	}
	return nil
}

// endRoutes finishes the routes that dump has chosen, after a commit or before an abort.
func (g group) endRoutes() {
	for _, m := range slices.Backward(g) {
		if m.route != nil {
			m.route.end(m.p == nil)
			m.route = nil
		}
	}
}

// abort ends every attempt by resuming the processes that were not committed. It returns cause or, if that is nil,
// its own first error.
func (g group) abort(cause error) error {
	for _, m := range g {
		cause = cmp.Or(cause, m.abort(cause))
	}
	return cause
}

// seize stops them in the order in which a shell makes a pipeline. A pipe between two of them may lead through their
// home: what the writer and its descendants have sent there is passed on while the reader still runs.
func (g group) seize(eng *Engine) error {
	var writers group // stopped, and each an ancestor of the next
	byLineage := func(a, b *source) int { return slices.Compare(a.lineage, b.lineage) }
	for _, m := range slices.SortedFunc(slices.Values(g), byLineage) {
		for _, w := range slices.Backward(writers) {
			if slices.Contains(m.lineage, int32(w.PID)) {
				break
			}
			if err := g.ignoreExited(w, eng.flush(int32(w.PID))); err != nil {
				return err
			}
			writers = writers[:len(writers)-1]
		}
		if err := g.ignoreExited(m, m.seize(eng)); err != nil {
			return err
		}
		writers = append(writers, m)
	}
	return nil
}

// unlessEnded is blame, but passes one of several over that has ended.
func (g group) ignoreExited(m *source, err error) error {
	if err == nil || len(g) == 1 || CallerState(Session{Caller: int32(m.PID), Inode: m.Inode}) != CallerGone {
		return g.wrapError(m, err)
	}
	m.result.PID = 0
	return nil
}

// newcomerTime is how long a group stands still for a member that was made since it was listed.
const newMemberTimeout = 100 * time.Millisecond

// awaitNewcomers fails unless those of a process group end soon. They would stay, and with them their pipes.
func (g group) awaitNewMembers(eng *Engine) error {
	newMember := func() int32 {
		for _, m := range g {
			own, _ := proc.RelativesOf(int32(m.PID))
			for _, pid := range proc.Children(int32(m.PID)) {
				if r, _ := proc.RelativesOf(pid); m.Group && !g.has(pid) && r.Group == own.Group && r.State != 'Z' &&
					pid != m.By.PID && !surrogate.Is(int(pid)) && !eng.c.Host.IsPlaceholder(pid) {
					return pid
				}
			}
		}
		return 0
	}
	if Until(eng.ctx, newMemberTimeout, func() bool { return newMember() == 0 }) {
		return nil
	}
	return fmt.Errorf("process %d is new in the group; try again", newMember())
}

// blame tells which one of several an error is about.
func (g group) wrapError(m *source, err error) error {
	if len(g) == 1 || err == nil {
		return err
	}
	return errno.New(errno.KindOf(err), "", 0, "process %d: %w", m.PID, err)
}

// move is for those that stand still.
func (g group) migrateFrozen(eng *Engine) error {
	var set *image.Set
	if len(g) > 1 {
		set = image.NewSet(g[0].Token[:], g.processes())
	}
	defer g.endRoutes()
	requests, err := g.dump(eng, set)
	if err != nil {
		return err
	}
	if err := g.restore(requests); err != nil {
		return err
	}
	if len(g) == 0 || g[0].DryRun {
		return nil
	}
	for _, m := range g {
		defer m.holdMemory(m.p)()
	}
	return g.commit(eng, set.Shares())
}

func (g group) processes() (all []*inject.Process) {
	for _, m := range g {
		all = append(all, m.p)
	}
	return all
}

// callOff tells the target that those which it has made have stayed.
func (g group) discardCopies() {
	for _, m := range slices.Backward(g) {
		_ = m.write(frameAbort) // else it asks
	}
}

// commit ends them here, children first, and has their copies run. With the first all have left: one that cannot go
// after that must not go on here with half of what it shares.
func (g group) commit(eng *Engine, share bool) (err error) {
	for _, m := range g {
		defer func() {
			if m.p != nil {
				eng.resumeIPC(m.p, nil)
			}
		}()
		if err := m.saveUndo(); err != nil {
			g.discardCopies()
			return g.wrapError(m, err)
		}
	}
	for _, m := range g {
		if m.lateSignals = m.snapshot.Later(); share {
			defer m.p.Bind()()
		}
	}
	var left group
	deepest := func(a, b *source) int { return len(b.lineage) - len(a.lineage) }
	for i, m := range slices.SortedStableFunc(slices.Values(g), deepest) {
		failed := g.wrapError(m, m.route.commit(g))
		switch {
		case failed == nil:
			left, m.p = append(left, m), nil
		case i == 0:
			g.discardCopies()
			return failed
		case share:
			m.p.End()
			fallthrough
		default:
			err = cmp.Or(err, failed)
			_ = m.write(frameAbort) // else it asks
		}
	}
	for _, m := range left {
		m.snapshot.LetGo()
	}
	sent := make([]error, len(left))
	for i, m := range left {
		m.files.End(true)
		m.files, sent[i] = nil, m.route.resumeCopy()
	}
	for i, m := range left {
		if err := m.awaitRun(sent[i]); err != nil { // its caller has it run
			eng.log.Warn("a process has left, and it is not known yet whether it runs", "op", "migrate", "pid", m.PID,
				"peer", m.To, "err", err)
		}
	}
	return err
}
