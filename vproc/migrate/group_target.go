package migrate

import (
	"cmp"
	"slices"

	"ssi/vproc/image"
)

// targetGroup is a migration group on the target. Its members are restored in order.
type targetGroup struct {
	commons   *image.Commons
	members   []*target // members and restoring are guarded by EngineConfig.Lock
	restoring int
}

// join adds t to the group named in its image, if any. leave must be called.
func (t *target) join(p *image.Process) (leave func()) {
	runner, key := t.engine, string(p.Set)
	if t.finished = make(chan struct{}); key == "" {
		return func() {}
	}
	runner.c.Lock.Lock()
	defer runner.c.Lock.Unlock()
	c := cmp.Or(runner.groups[key], &targetGroup{commons: &image.Commons{}})
	t.group, t.predecessors = c, slices.Clone(c.members)
	runner.groups[key], c.members, c.restoring = c, append(c.members, t), c.restoring+1
	return func() {
		close(t.finished)
		runner.c.Lock.Lock()
		defer runner.c.Lock.Unlock()
		if c.restoring--; c.restoring == 0 {
			delete(runner.groups, key)
			c.commons.Close()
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

// awaitTurn waits for the earlier members of the group. It is for a process that is restored after the commit.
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
