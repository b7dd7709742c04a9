package migrate

import (
	"cmp"
	"context"
	"errors"
	"io"
	"os"
	"slices"
	"time"

	"ssi/internal/errno"
	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/vproc/image"
	"ssi/vproc/inject"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/socket"
	"ssi/vproc/steer"
)

// busyTimeout is how long a migration is retried while the process's files are in a transient state.
const busyTimeout = time.Second

// migrate migrates the group, or leaves it running here. With pre-copy, the first attempt stops after the dump, the
// memory is sent while the process runs, and a second attempt sends the rest.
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

// retryWhileBusy repeats attempt while it fails with socket.ErrBusy. A pending system call gets only one attempt.
// After errno.Stale the streams are used up, so the Coordinator repeats the order.
func (g group) retryWhileBusy(eng *Engine) (err error) {
	busy, cancel := context.WithTimeout(eng.ctx, busyTimeout)
	defer cancel()
	for range retry.Until(busy, 2*time.Millisecond, 200*time.Millisecond) {
		err = sys.OnThread(func() error { return g.attempt(eng) })
		if g[0].Call != nil || !errors.Is(err, socket.ErrBusy) || errno.Is(err, errno.Stale) {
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

// migrateFrozen performs steps 3 to 5. The child of rfork starts here, because it is created frozen.
func (g group) migrateFrozen(eng *Engine) (err error) {
	var set *image.Set
	if len(g) > 1 || len(g) == 1 && g[0].tree != nil {
		set = image.NewSet(g[0].Token[:], eng.c.Node, g.processes())
	}
	defer g.endRoutes()
	shm := g.carryShmFiles(set)
	defer shm.End(eng.ctx, false)
	g.openEarly(eng) // if that was too early for prepare
	requests, err := g.dump(eng, set)
	if err != nil {
		return err
	}
	thaw := g.announceFreeze()
	defer func() {
		if err != nil {
			thaw()
		}
	}()
	if err := g.restore(eng, requests); err != nil {
		return err
	}
	if len(g) == 0 || g[0].DryRun {
		return nil
	}
	for _, m := range g {
		if m.record != nil {
			eng.checkStored(m.files.Store())
			m.storeFifoHolds(eng)
		}
		defer m.holdMemory(m.p)()
	}
	return g.commit(eng, set.Shares(), shm)
}

// prepare is step 1. It readies the target, the sockets and other files while the processes still run.
func (g group) prepare(eng *Engine) error {
	first := g[0]
	if first.Names == nil { // execve(2) would change what is sent
		g.openEarly(eng)
	}
	for _, m := range g {
		if err := m.readAhead(eng, m.PID); err != nil {
			return err
		}
	}
	if first.Call == nil { // otherwise the process is already waiting
		if err := first.awaitEarly(); err != nil {
			return err
		}
	}
	for _, m := range g {
		if err := g.ignoreExited(eng, m, m.prepare(eng)); err != nil {
			return err
		}
	}
	g.quiet(eng)
	return nil
}

// quiet ends step 1. It lets the processes accept their pending connections.
func (g group) quiet(eng *Engine) {
	var files []*steer.Departure
	for _, m := range g {
		if m.files != nil && m.Call == nil {
			files = append(files, m.files)
		}
	}
	steer.Quiet(eng.ctx, func(pid int) []int { return proc.DescriptorsOf(pid, "socket:") }, files...)
}

// prepare is step 1 for one process.
func (m *source) prepare(eng *Engine) (err error) {
	if m.files, err = eng.steering.Depart(int(m.PID), m.To); err != nil {
		return err
	}
	m.files.Cache, m.files.Detach = m.Call != nil && m.Call.Perf, m.Job || m.recalled != 0
	m.files.Addresses, m.files.HoldPorts = m.Addresses, m.HoldPorts && m.By.Root()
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
func (g group) dump(eng *Engine, set *image.Set) (requests []*protocol.Request, err error) {
	requests = make([]*protocol.Request, len(g))
	files := make([]*steer.Departure, len(g))
	for i, m := range g {
		if m.route, err = eng.chooseRoute(m); err == nil {
			err = m.park(eng)
		}
		if err == nil {
			requests[i], err = m.route.dumpCommand(set)
		}
		if err != nil {
			return nil, g.wrapError(m, err)
		}
		files[i] = m.files
	}
	return requests, cmp.Or(g.checkRecall(), steer.CheckGroup(files...))
}

// dump is step 3 for one process. See image.Leaving for streams.
func (m *source) dump(set *image.Set, streams *image.Streams) error {
	// Check again: the process may have changed before it was frozen.
	if err := cmp.Or(m.checkPermission(), m.checkProcessSpace(), checkNamedLock(int(m.PID))); err != nil {
		return err
	}
	s, err := image.Take(m.p, m.survey, m.Filters, image.Leaving{Streams: streams, Keeper: m.files,
		Precopy: m.pre.Precopy, Set: set, Job: m.tree, Seekable: m.Levelled, TaskEnds: m.Guest})
	if err != nil {
		return err
	}
	if m.Call != nil {
		s.Return(m.Call.Thread, m.Call.Result)
	}
	m.snapshot, s.DryRun, s.Context = s, m.DryRun, uint32(m.Context)
	return cmp.Or(s.Bound(), checkChildren(s.Process), m.checkLaunch(s))
}

// restore is step 4. It sends the snapshots and waits until the target has a frozen copy of each process.
func (g group) restore(eng *Engine, requests []*protocol.Request) error {
	g.findSharing()
	for i, m := range g {
		if err := m.send(eng, requests[i]); err != nil {
			g[:i].discardCopies()
			return g.wrapError(m, err)
		}
	}
	return nil
}

// restoreGuest is step 4 on a target other than the home node. It returns when the process runs, or never will. in is
// nil if dump is an outline.
func (t *target) restoreGuest(dump *image.Process, in *image.Reader) error {
	return t.cmd.Create(dump, func(p *inject.Process) (err error) {
		if in == nil {
			in, err = t.awaitHead(p, dump)
		}
		if err == nil {
			err = t.restoreImage(p, in)
		}
		if err != nil {
			t.cmd.Abandon(p, dump.Members)
			return err
		}
		return t.run(p)
	})
}

// restoreImage restores the image into a frozen root process and waits for the commit.
func (t *target) restoreImage(p *inject.Process, in *image.Reader) error {
	t.cmd.AdoptChildren(in.Process.Children)
	r, err := t.prepare(p.PID, in)
	if err != nil {
		return err
	}
	if r.DryRun {
		r.Close()
		_, _ = io.Copy(io.Discard, t.stream) // other members of the group may still need this process
		return errAborted
	}
	if r.Provisional {
		if r, err = t.stage(r, p); err != nil {
			return err
		}
	}
	r.BooksLater = true // while the source commits
	if err = r.Restore(p); err == nil && t.beginRecord(r.Process) {
		err = t.storeCopy(r, p)
	}
	if r.Close(); err != nil {
		return err
	}
	stopAgain(r.Process)
	t.claims = t.engine.storeClaims(r.Process)
	t.reportReady()
	r.Account().Book(p.PID)
	if err := t.awaitDecision(); err != nil {
		return err
	}
	if slices.ContainsFunc(r.Files, func(f *image.File) bool { return f.Common != 0 }) {
		t.awaitTurn() // a shared socket works only after the member that has restored it has started it
	}
	if r.StaysHidden() {
		image.SetDumpable(p)
	}
	t.awaitInput(r.Process)
	t.engine.resumeIPC(p, r.Notifications())
	return nil
}

// restoreHome is step 4 on the home node, where the surrogate becomes the process again. That is irreversible, so it
// waits until the whole image is here, the source has committed, and the caller has put back its input and connected.
func (t *target) restoreHome(in *image.Reader) error {
	t.cmd.SetArriving(true)
	defer t.cmd.SetArriving(false)
	cleanup, err := t.cmd.PrepareSurrogate(in.Process)
	if err != nil {
		return err
	}
	defer cleanup()
	r, err := t.prepare(int(t.pid), in)
	if err != nil {
		return err
	}
	defer r.Close()
	if err := r.Spool(); err != nil {
		return err
	}
	t.storeImage(r)
	t.reportReady()
	if err := t.awaitDecision(); err != nil {
		return err
	}
	close(t.decided)
	t.awaitTurn()
	return t.replaceSurrogate(r.Process, nil, func() (*image.Restorer, error) { return r, nil })
}

// replaceSurrogate restores a process on its home node and resumes it. streams replace those of a caller that has
// already ended.
func (t *target) replaceSurrogate(dump *image.Process, streams []*os.File,
	prepare func() (*image.Restorer, error)) error {
	held, done := t.cmd.ReleaseSurrogate()
	defer done()
	if held != nil {
		streams = held
	}
	stored := t.updateRecord(streams...)
	return t.cmd.ReplaceSurrogate(dump.Children, streams, !stored, func(p *inject.Process) error {
		r, err := prepare()
		if err == nil {
			err = t.restoreCommitted(r, p, stored)
		}
		if err != nil {
			p.Kill()
			return err
		}
		t.engine.resumeIPC(p, dump.Notifications())
		return t.run(p)
	})
}

// restoreCommitted restores a process on its home node, and closes r. If its image is stored, it outlives a crash.
func (t *target) restoreCommitted(r *image.Restorer, p *inject.Process, stored bool) error {
	defer r.Close()
	if !stored {
		return r.Restore(p)
	}
	if err := p.Park(false); err != nil {
		return err
	}
	if err := r.Build(p); err != nil {
		return err
	}
	if err := t.storeCopy(r, p); err != nil {
		return err
	}
	if err := r.Seal(); err != nil {
		return err
	}
	t.noteSealed(p)
	return nil
}

// run resumes the copy after the commit.
func (t *target) run(p *inject.Process) error {
	if err := image.CommitSegments(t.engine.ctx, p.PID); err != nil {
		return err
	}
	if !t.atHome {
		if t.record == nil { // after Publish, the next rexecd would neither revert nor resume a parked task
			p.Bind()
		}
		t.cmd.Publish()
	}
	defer t.DelayLinks()()
	t.End(true)
	// The transfer of pages comes second, because it would delay the release. The next migration of the process waits
	// until this one is no longer pending, and so cannot leave a second record.
	err := p.Release()
	t.pull.Runs()
	t.record.Drop()
	return err
}

var errAborted = errors.New("the source aborted the migration")

// reportReady tells the source that it may commit.
func (t *target) reportReady() {
	_, _ = t.stream.Write(protocol.Frame(frameReady)) // the frame may arrive despite an error
	if t.noteReady(); t.dump != nil {
		t.cutOff = make(chan struct{})
	}
	t.listening.Go(t.listen)
}

// firstQueryPause precedes the first CommitQuery for a member of a job whose stream is lost.
const firstQueryPause = 50 * time.Millisecond

// memberTime is how long the source may plausibly take for each member of a job.
const memberTime = 100 * time.Millisecond

// groupTime is how much later the commit may come because the process is a member of a job.
func (t *target) groupTime() time.Duration { return time.Duration(len(t.dump.GetJob())) * memberTime }

// awaitDecision returns nil when the source has committed. A timeout never decides this.
func (t *target) awaitDecision() error {
	for pause, cutOff := protocol.QueryInterval+t.groupTime(), t.cutOff; ; {
		select {
		case <-cutOff: // a job has no surrogate that would connect, and requests for it are waiting
			pause, cutOff = firstQueryPause, nil
		case committed := <-t.cmd.Decision():
			if !committed {
				return errAborted
			}
			t.commitGroup()
			return nil
		case <-t.cmd.Failed(): // a node that has left the cluster may still run the process for a local user
			if t.groupCommitted.Load() {
				return nil
			}
			return t.cmd.Err()
		case <-time.After(pause):
			if busy, _ := t.groupProgress(); !busy { // the source cannot have decided yet
				t.sendQuery()
			}
			pause = min(pause+pause/2, protocol.QueryInterval)
		}
	}
}

// discardCopies tells the target to discard the copies that it has restored.
func (g group) discardCopies() {
	for _, m := range slices.Backward(g) {
		_ = m.write(frameAbort) // if this fails, the target sends a CommitQuery
	}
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

// abort resumes the process on this node, unless it was committed. A pending system call fails with cause.
func (m *source) abort(cause error) error {
	p, files := m.p, m.files
	m.snapshot.Close()
	m.endAhead()
	if m.p, m.files = nil, nil; files != nil {
		files.End(false)
	}
	if p == nil {
		return nil
	}
	m.Call.refuse(p, cause)
	m.result.Frozen = time.Since(m.began).Microseconds()
	return release(p, m.record)
}
