package migrate

import (
	"cmp"
	"errors"
	"io"
	"math"
	"os"
	"slices"

	"ssi/internal/id"
	"ssi/vproc/image"
	"ssi/vproc/inject"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/steer"
	"ssi/vproc/surrogate"
)

// storedTarget is the target's part of a storedMigration. It is stored before the target reports that it is ready.
//
// On the home node the restore follows the commit, and a crash before image.Restorer.Seal makes it start over. The
// record also holds the image, the Held files and, while the surrogate is being replaced, the standard streams.
type storedTarget struct {
	Query         CommitQuery
	Job           bool           // the process is a member of a job
	Hidden        bool           // see image.Process.StaysHidden
	Set           []byte         // see image.Process
	Members       []int32        // see image.Process
	Notifications [][]byte       // see image.Process
	Account       *image.Account // nil on the home node, where the restore books it

	Request *protocol.Request // nil unless this is the home node
	Lacks   []uint32          // see image.Move
	Held    image.Held
	Sealed  bool // the restore is complete, and the record has no files
}

func arrivalKey(q CommitQuery) string { return string(q.Session.Token[:]) }

// beginRecord stores the sockets of a process that can survive a crash, and reports whether it has.
func (t *target) beginRecord(dump *image.Process) bool {
	inode, err := inodeOf(id.PID(t.pid))
	if err != nil || !t.engine.checkStored(t.Store(arrivalKey(t.query))) {
		return false
	}
	t.record = t.engine.shelf.NewRecord()
	t.stored = storedMigration{Process: protocol.Session{Caller: t.pid, Inode: inode},
		Target: &storedTarget{Query: t.query, Job: t.dump != nil, Set: dump.Set, Members: dump.Members,
			Notifications: dump.Notifications(), Hidden: dump.StaysHidden()}}
	return true
}

// updateRecord stores t.stored, and reports whether the process can still survive a crash.
func (t *target) updateRecord(streams ...*os.File) bool {
	if t.record != nil && !t.engine.store(t.record, &t.stored, slices.Concat(t.kept, descriptors(streams...))...) {
		t.record = nil
	}
	return t.record != nil
}

// storeImage lets the next rexecd restore a process on its home node.
func (t *target) storeImage(r *image.Restorer) {
	if !t.beginRecord(r.Process) {
		return
	}
	s := t.stored.Target
	held, fds := r.Hold()
	s.Request, s.Lacks, s.Held, t.kept = &t.request, t.lacks, held, append(descriptors(r.Spooled()), fds...)
	if t.storeCommons() {
		t.updateRecord()
	}
}

// storeCopy parks a restored process for the next rexecd.
func (t *target) storeCopy(r *image.Restorer, p *inject.Process) error {
	if err := r.Vacate(); err != nil {
		return err
	}
	if t.atHome {
		t.storeCommons() // a failure harms only later members, and only after a crash
	}
	if r.BooksLater {
		t.stored.Target.Account = r.Account()
	}
	if t.stored.Parked = p.State(); !t.updateRecord() {
		p.Bind()
		return nil
	}
	if !t.atHome {
		t.cmd.StoreCommand()
	}
	return p.Unbind()
}

// noteSealed records that a process may run on its home node.
func (t *target) noteSealed(p *inject.Process) {
	if t.stored.Target.Sealed, t.kept = true, nil; !t.updateRecord() {
		p.Bind()
	}
}

// recoverTarget returns the target of an interrupted migration. Its cmd is nil if the command is lost. sockets may be
// nil.
func (eng *Engine) recoverTarget(m *interrupted, sockets *steer.Arrival) *target {
	s := m.Target
	t := &target{Arrival: cmp.Or(sockets, eng.steering.Arrive(0)), engine: eng, pid: m.Process.Caller,
		atHome: s.Request != nil, query: s.Query, record: m.record, stored: m.storedMigration,
		kept: descriptors(m.files[:min(len(m.files), 1+s.Held.Count())]...),
		cmd:  eng.c.Host.Readmit(s.Query.Session.Token, s.Request)}
	if t.cmd != nil {
		t.cmd.SetArriving(true)
	}
	if t.ready.Store(true); s.Job {
		t.cutOff = make(chan struct{})
		close(t.cutOff)
	}
	return t
}

// finish completes or aborts an interrupted migration to this node, and then serves the process.
func (t *target) finish(m *interrupted) {
	replacing := t.atHome && (m.Parked != nil || len(m.files) > len(t.kept)) // which follows the commit
	err := errors.New("its command is lost")
	if t.cmd != nil {
		defer t.cmd.Close()
		if replacing && !surrogate.Is(int(t.pid)) { // it has no caller that would connect
			t.cmd.Decide(true)
		}
		err = t.complete(m)
		t.cmd.SetArriving(false)
	}
	t.engine.log.Info("finished an interrupted migration to this node", "op", "migrate", "pid", t.pid, "err", err)
	if err == nil {
		m.finish()
		t.cmd.Serve(func() {})
		return
	}
	if replacing || t.cmd == nil && !t.atHome && !t.engine.c.Host.IsIntermediate(t.pid) {
		m.kill()
	}
	if t.cmd != nil {
		t.cmd.Discard()
	}
	t.End(false)
	m.finish()
}

// complete waits for the source's decision, and resumes the process if the migration was committed.
func (t *target) complete(m *interrupted) error {
	if err := t.awaitDecision(); err != nil {
		if !t.atHome { // Discard ends the process if this fails
			_ = t.engine.withParked(m, func(p *inject.Process, _ bool) { t.cmd.Abandon(p, m.Target.Members) })
		}
		return err
	}
	t.awaitTurn()
	var in *image.Reader
	var failed error
	unsealed := t.atHome && !m.Target.Sealed
	if unsealed {
		if in, failed = t.storedImage(m); failed != nil {
			return failed
		}
		if m.Parked == nil {
			return t.restoreAgain(in, m.files[len(t.kept):])
		}
	}
	t.engine.pages.Resume(t.query.Session.Token)
	err := t.engine.withParked(m, func(p *inject.Process, parked bool) {
		if unsealed {
			var host *image.Host
			if host, failed = t.engine.host(); failed == nil {
				failed = host.Reseal(p, in.Process, storedSource{t})
			}
			if failed != nil {
				p.Kill()
				return
			}
			t.noteSealed(p)
		}
		if parked && m.Target.Hidden {
			image.SetDumpable(p)
		}
		if parked {
			m.Target.Account.Book(p.PID)
			t.engine.resumeIPC(p, m.Target.Notifications)
		}
		_ = t.run(p) // fails only if the process was killed
	})
	if errors.Is(err, inject.ErrEnded) { // its command reports the exit
		t.End(true)
		return nil
	}
	return cmp.Or(err, failed)
}

func (t *target) storedImage(m *interrupted) (*image.Reader, error) {
	if len(m.files) <= m.Target.Held.Count() {
		return nil, errors.New("some of its stored files are lost")
	}
	return image.ReadHead(io.NewSectionReader(m.files[0], 0, math.MaxInt64))
}

// restoreAgain restores a process on its home node from the stored image. streams is empty unless the previous rexecd
// had begun.
func (t *target) restoreAgain(in *image.Reader, streams []*os.File) error {
	cleanup, err := t.cmd.PrepareSurrogate(in.Process)
	if err != nil {
		return err
	}
	defer cleanup()
	// Prepare requires the thread IDs to be free, so it must follow the execve(2) that ends the earlier attempt.
	return t.replaceSurrogate(in.Process, streams, func() (*image.Restorer, error) {
		return t.engine.prepare(int(t.pid), in, storedSource{t})
	})
}

// storedSource is the image.Repeater for an image that has already been received.
type storedSource struct{ *target }

func (s storedSource) CanPull() bool { return slices.Contains(s.stored.Target.Lacks, image.Pulls) }

func (s storedSource) Lacks([]uint32) error { return nil }

func (s storedSource) Held() (image.Held, []int) { return s.stored.Target.Held, s.kept[1:] }
