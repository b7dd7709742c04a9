package migrate

import (
	"encoding/json"
	"errors"
	"os"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/vproc/image"
	"ssi/vproc/inject"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/rexec/stdio"
	"ssi/vproc/steer"
)

// storeName is the name under which PID 1 keeps each storedMigration.
const storeName = "migrations"

// storedMigration lets the next rexecd complete or abort one side of a migration. It is stored as JSON.
type storedMigration struct {
	Process protocol.Session // identifies the process on this node
	Parked  *inject.State    // nil until a process that returns home has been restored
	Target  *storedTarget    // nil on the source
	Precopy bool             // the program has no userfaultfd, but may have been made to create one
}

// interrupted is a migration of the previous rexecd.
type interrupted struct {
	storedMigration
	record   *keeper.Record
	files    []*os.File    // see storedTarget and storeFifoHolds
	done     func()        // see addPending
	finished chan struct{} // closed by finish
}

// store saves a part of a migration, and reports whether the next rexecd will find it.
func (eng *Engine) store(r *keeper.Record, v any, fds ...int) bool {
	return eng.checkStored(storeJSON(r, v, fds))
}

func storeJSON(r *keeper.Record, v any, fds []int) error {
	data, err := json.Marshal(v)
	if err != nil {
		r.Drop()
		return err
	}
	return r.Store(data, fds...)
}

// descriptors is like os.File.Fd for each file, but leaves its blocking mode unchanged.
func descriptors[F syscall.Conn](files ...F) []int {
	fds := slices.Repeat([]int{-1}, len(files))
	for i, f := range files {
		_ = sys.Control(f, func(fd int) error { fds[i] = fd; return nil })
	}
	return fds
}

// checkStored logs the failure to store a part of a migration, and reports whether err is nil.
func (eng *Engine) checkStored(err error) bool {
	if err != nil && !errors.Is(err, errors.ErrUnsupported) {
		eng.log.Warn("cannot store a migration; it will not survive a rexecd crash", "op", "migrate", "err", err)
	}
	return err == nil
}

// Recover takes over the migrations, sockets and post-copy state that the previous rexecd left in the file descriptor
// store. Call resume after recovering the commands and callers, and before Serve, even if there is an error.
func (eng *Engine) Recover(keep *keeper.Client) (resume func(), err error) {
	sockets, lost := eng.steering.Recover(keep)
	eng.shelf, err = keep.Records(storeName, func(r *keeper.Record, data []byte, files []*os.File) {
		m := &interrupted{record: r, files: files, done: func() {}, finished: make(chan struct{})}
		if err := json.Unmarshal(data, &m.storedMigration); err != nil {
			lost = errors.Join(lost, err)
			m.finish()
			return
		}
		eng.interrupted = append(eng.interrupted, m)
	})
	err = errors.Join(err, lost, eng.recoverCommits(keep), eng.recoverGroups(keep), eng.recoverClaims(keep),
		eng.steering.ReportLostGuests(), eng.pages.Recover(keep))
	return func() { eng.resume(sockets) }, err
}

// Arriving reports whether the command with a session token belongs to an interrupted migration. If so, Host must
// recover the command without serving it.
func (eng *Engine) Arriving(token [protocol.TokenSize]byte) bool {
	return eng.anyTarget(func(m *interrupted) bool { return m.Target.Query.Session.Token == token })
}

// Restoring is like Arriving for a PID.
func (eng *Engine) Restoring(pid int32) bool {
	return eng.anyTarget(func(m *interrupted) bool { return m.Process.Caller == pid })
}

func (eng *Engine) anyTarget(match func(*interrupted) bool) bool {
	return slices.ContainsFunc(eng.interrupted, func(m *interrupted) bool { return m.Target != nil && match(m) })
}

// position returns the index of an arriving process in its group.
func (m *interrupted) position() int {
	if m.Target == nil {
		return 0
	}
	return slices.Index(m.Target.Members, m.Process.Caller)
}

// resume starts to finish the interrupted migrations.
func (eng *Engine) resume(sockets steer.Interrupted) {
	var commits sync.WaitGroup
	var tasks []func() // they start when all groups are complete
	sources, targets := map[int32]*interrupted{}, map[int32]*interrupted{}
	slices.SortFunc(eng.interrupted, func(a, b *interrupted) int { return a.position() - b.position() })
	for _, m := range eng.interrupted {
		if pid := m.Process.Caller; m.Target == nil {
			departure := sockets.Departures[int(pid)]
			delete(sockets.Departures, int(pid))
			sources[pid], m.done = m, eng.addPending(pid, func() {})
			tasks = append(tasks, func() { commits.Wait(); eng.finishSource(m, departure) })
		} else {
			targets[pid] = m
			key := arrivalKey(m.Target.Query)
			t := eng.recoverTarget(m, sockets.Arrivals[key])
			delete(sockets.Arrivals, key)
			leave, done := t.join(m.Target.Set), eng.addPending(t.pid, t.sendQuery)
			m.done, tasks = func() { leave(); done() }, append(tasks, func() { t.finish(m) })
		}
	}
	for _, c := range eng.commits {
		commits.Go(func() { eng.finishCommit(c, sources) })
	}
	for _, c := range eng.claims {
		tasks = append(tasks, func() { eng.claimLater(c, targets[c.PID]) })
	}
	if len(sources) > 0 { // an aborted job may have sealed its files of /dev/shm
		tasks = append(tasks, func() { commits.Wait(); image.EndShmMove(eng.ctx, "", false) })
	}
	for _, task := range append(tasks, commits.Wait) {
		eng.c.Tasks.Go(task)
	}
	eng.interrupted, eng.commits, eng.claims = nil, nil, nil
	for _, d := range sockets.Departures {
		d.End(false)
	}
	for _, a := range sockets.Arrivals {
		a.End(false)
	}
}

func (m *interrupted) finish() {
	m.record.Drop()
	stdio.CloseAll(m.files...)
	m.done()
	close(m.finished)
}

// kill kills the process, unless it has exited.
func (m *interrupted) kill() {
	if pidfd, err := m.Process.Open(); err == nil {
		_, _ = unix.PidfdSendSignal(pidfd, unix.SIGKILL, nil, 0), unix.Close(pidfd)
	}
}

// withParked freezes the process and calls f, which must release or kill it. parked is the result of
// inject.Process.Recover. withParked fails with inject.ErrEnded if the process has exited or become a surrogate.
func (eng *Engine) withParked(m *interrupted, f func(p *inject.Process, parked bool)) error {
	for range retry.Until(eng.ctx, time.Millisecond, time.Second) { // an injected call may still be blocked
		if hasLeft(m.Process) {
			return inject.ErrEnded
		}
		if sys.OnThread(func() error {
			p, err := image.Seize(eng.ctx, int(m.Process.Caller), nil)
			if err != nil {
				return err
			} else if hasLeft(m.Process) {
				return errors.Join(inject.ErrEnded, p.Release())
			}
			f(p, p.Recover(m.Parked))
			return nil
		}) == nil {
			return nil
		}
	}
	return eng.ctx.Err()
}

// release resumes a process that may be parked. It drops the record first, so that a later migration of the process
// cannot leave a second one.
func release(p *inject.Process, r *keeper.Record) error {
	err := p.Unpark()
	r.Drop()
	return errors.Join(err, p.Release())
}

// park prevents a frozen process from running after a crash, while its sockets are unusable or its copy may run.
func (m *source) park(eng *Engine) error {
	if m.record = eng.shelf.NewRecord(); m.p.Abandoned() || !eng.store(m.record, m.stored()) {
		m.record = nil
		return nil
	}
	filtered := func(t *inject.Thread) bool {
		status, _ := t.Status() // the dump reports the error
		n, _ := strconv.Atoi(string(proc.Field(status, "Seccomp_filters")))
		return n > m.Filters
	}
	return m.p.Park(slices.ContainsFunc(m.p.Threads, filtered))
}

func (m *source) stored() *storedMigration {
	return &storedMigration{Process: protocol.Session{Caller: int32(m.PID), Inode: m.Inode}, Parked: m.p.State()}
}

// storeFifoHolds makes the holds on the FIFOs of a process last until the next rexecd has finished its migration.
func (m *source) storeFifoHolds(eng *Engine) {
	if holds := m.snapshot.FifoHolds(); len(holds) > 0 && !eng.store(m.record, m.stored(), descriptors(holds...)...) {
		eng.store(m.record, m.stored()) // the failure has emptied the record
	}
}

// notePrecopy must precede image.Snapshot.Precopy.
func (m *source) notePrecopy(eng *Engine) error {
	stored := m.stored()
	if stored.Precopy = true; m.record == nil || eng.store(m.record, stored) {
		return nil
	}
	m.record = nil
	return m.p.Unpark()
}

// finishSource aborts an interrupted migration from this node, unless it was committed. sockets may be nil.
func (eng *Engine) finishSource(m *interrupted, sockets *steer.Departure) {
	err := eng.withParked(m, func(p *inject.Process, parked bool) {
		if parked && m.Precopy {
			for _, fd := range proc.DescriptorsOf(p.PID, "anon_inode:[userfaultfd]") {
				_, _ = p.Main().Call("close", unix.SYS_CLOSE, fd) // fails only if the process was killed
			}
		}
		if parked {
			eng.resumeIPC(p, nil)
		}
		if sockets != nil {
			sockets.End(false)
		}
		_ = release(p, m.record) // fails only if the process was killed
	})
	left := errors.Is(err, inject.ErrEnded)
	if left && sockets != nil {
		sockets.End(true)
	}
	if left || err == nil {
		eng.log.Info("finished an interrupted migration from this node",
			"op", "migrate", "pid", m.Process.Caller, "committed", left)
		m.finish()
	}
}
