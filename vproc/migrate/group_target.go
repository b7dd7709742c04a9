package migrate

import (
	"cmp"
	"encoding/json"
	"errors"
	"os"
	"slices"
	"time"

	"ssi/internal/keeper"
	"ssi/vproc/image"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/protocol"
)

// targetGroup is a migration group on the target. Its members are restored in order.
type targetGroup struct {
	commons   *image.Commons
	members   []*target // members, restoring and lastReady are guarded by EngineConfig.Lock
	restoring int
	lastReady time.Time      // when a member last became ready for the commit
	ownPts    *mounts        // for a job with its own /dev/pts; set by its first member
	record    *keeper.Record // has commons while members return home; guarded by Commons.Save
}

// groupsName is the name under which PID 1 keeps each storedGroup.
const groupsName = "migration-groups"

// storedGroup describes the stored files of a targetGroup. It is stored as JSON.
type storedGroup struct {
	Set  []byte
	Keys []image.CommonKey
}

// storeCommons stores the files that later members of the group need, and reports whether it has.
func (t *target) storeCommons() bool {
	return t.group == nil || t.engine.checkStored(t.group.commons.Save(func(keys []image.CommonKey, fds []int) error {
		return storeJSON(t.group.record, storedGroup{t.stored.Target.Set, keys}, fds)
	}))
}

// recoverGroups loads the groups of the interrupted migrations.
func (eng *Engine) recoverGroups(keep *keeper.Client) (err error) {
	var lost error
	eng.groupShelf, err = keep.Records(groupsName, func(r *keeper.Record, data []byte, files []*os.File) {
		defer keeper.CloseAll(files)
		var s storedGroup
		lost = errors.Join(lost, json.Unmarshal(data, &s))
		if len(s.Set) == 0 || !eng.anyTarget(func(m *interrupted) bool { return slices.Equal(m.Target.Set, s.Set) }) {
			r.Drop()
			return
		}
		g := &targetGroup{commons: &image.Commons{}, record: r}
		eng.groups[string(s.Set)], lost = g, errors.Join(lost, g.commons.Load(s.Keys, descriptors(files...)))
	})
	return errors.Join(err, lost)
}

// awaitEarlierGroup waits for the other members of an earlier migration of the process. It would take the end of an
// aborted copy of its child for that child's death.
func (t *target) awaitEarlierGroup(set []byte) {
	var members []*target
	same := func(other *target) bool { return other.pid == t.pid }
	t.engine.c.Lock.Lock()
	for key, g := range t.engine.groups {
		if key != string(set) && slices.ContainsFunc(g.members, same) {
			members = append(members, g.members...)
		}
	}
	t.engine.c.Lock.Unlock()
	for _, other := range slices.DeleteFunc(members, same) {
		t.engine.awaitPending(other.pid)
	}
}

// join adds t to the group named in its image, if any. leave must be called.
func (t *target) join(set []byte) (leave func()) {
	runner, key := t.engine, string(set)
	if t.finished = make(chan struct{}); key == "" {
		return func() {}
	}
	runner.c.Lock.Lock()
	defer runner.c.Lock.Unlock()
	c := cmp.Or(runner.groups[key], &targetGroup{commons: &image.Commons{}, record: runner.groupShelf.NewRecord()})
	t.group, t.predecessors = c, slices.Clone(c.members)
	runner.groups[key], c.members, c.restoring = c, append(c.members, t), c.restoring+1
	return func() {
		close(t.finished)
		runner.c.Lock.Lock()
		defer runner.c.Lock.Unlock()
		if c.restoring--; c.restoring == 0 {
			delete(runner.groups, key)
			c.record.Drop()
			c.commons.Close()
			c.ownPts.close()
		}
	}
}

// noteReady records that the process waits only for the commit.
func (t *target) noteReady() {
	if t.group != nil {
		t.engine.c.Lock.Lock()
		defer t.engine.c.Lock.Unlock()
		t.group.lastReady = time.Now()
	}
	t.ready.Store(true)
}

// groupProgress reports whether a member of the group is being restored, and when one last became ready.
func (t *target) groupProgress() (busy bool, lastReady time.Time) {
	if t.group == nil {
		return false, time.Time{}
	}
	t.engine.c.Lock.Lock()
	defer t.engine.c.Lock.Unlock()
	last := t.group.members[len(t.group.members)-1] // they are restored in order
	return !last.ready.Load() && !poll.Closed(last.finished), t.group.lastReady
}

// commitReader reads the stream of a process that is ready. The source is silent on it while it sends the later
// members of the group, whose own streams have timeouts.
type commitReader struct{ *target }

func (r commitReader) Read(b []byte) (int, error) {
	for limit := protocol.IdleTimeout + r.groupTime(); ; {
		_ = r.stream.SetReadDeadline(time.Now().Add(limit))
		n, err := r.stream.Conn.Read(b)
		if n > 0 || !errors.Is(err, os.ErrDeadlineExceeded) {
			return n, err
		} else if busy, lastReady := r.groupProgress(); !busy && time.Since(lastReady) >= limit {
			return 0, err
		}
	}
}

// Commons implements image.Member.
func (t *target) Commons() *image.Commons {
	if t.group == nil {
		return nil
	}
	return t.group.commons
}

// awaitTurn waits for the earlier members of the group. It is called after the commit.
func (t *target) awaitTurn() {
	for _, other := range t.predecessors {
		select {
		case <-other.finished:
		case <-t.engine.ctx.Done():
		}
	}
}

// commitGroup records that one member was committed. That commits all members, even if the source dies before
// reporting it.
func (t *target) commitGroup() {
	if t.group == nil {
		return
	}
	t.engine.c.Lock.Lock()
	defer t.engine.c.Lock.Unlock()
	for _, other := range t.group.members {
		if !other.atHome { // at home, the surrogate signals the commit
			other.groupCommitted.Store(true)
		}
	}
}
