package migrate

import (
	"cmp"
	"slices"

	"ssi/vproc/image"
)

// company is the processes of a party while they arrive. They are made in their order.
type targetGroup struct {
	commons   *image.Commons
	members   []*target // guarded by Daemon.mu, as building
	restoring int
}

// join makes an arrival a member of the company of its image, if that has one. leave must be called.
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

// Commons is that of image.Member.
func (t *target) Commons() *image.Commons {
	if t.group == nil {
		return nil
	}
	return t.group.commons
}

// awaitTurn is for one that is made after the commit: it waits for those before it.
func (t *target) awaitTurn() {
	for _, other := range t.predecessors {
		select {
		case <-other.finished:
		case <-t.engine.ctx.Done():
		}
	}
}

// leadOn is for one that has left its node. Then all have, though their node may have died before it could say so.
func (t *target) commitGroup() {
	if t.group == nil {
		return
	}
	t.engine.c.Lock.Lock()
	defer t.engine.c.Lock.Unlock()
	for _, other := range t.group.members {
		if !other.atHome { // at home the surrogate says when
			other.groupCommitted.Store(true)
		}
	}
}
