package rexec

import (
	"cmp"
	"slices"

	"ssi/vproc/image"
)

// company is the processes of a party while they arrive. They are made in their order.
type company struct {
	commons  *image.Commons
	members  []*arrival // guarded by Daemon.mu, as building
	building int
}

// join makes an arrival a member of the company of its image, if that has one. leave must be called.
func (a *arrival) join(p *image.Process) (leave func()) {
	d, key := a.s, string(p.Set)
	if a.made = make(chan struct{}); key == "" {
		return func() {}
	}
	d.c.Lock.Lock()
	defer d.c.Lock.Unlock()
	c := cmp.Or(d.companies[key], &company{commons: &image.Commons{}})
	a.company, a.before = c, slices.Clone(c.members)
	d.companies[key], c.members, c.building = c, append(c.members, a), c.building+1
	return func() {
		close(a.made)
		d.c.Lock.Lock()
		defer d.c.Lock.Unlock()
		if c.building--; c.building == 0 {
			delete(d.companies, key)
			c.commons.Close()
		}
	}
}

// Commons is that of image.Member.
func (a *arrival) Commons() *image.Commons {
	if a.company == nil {
		return nil
	}
	return a.company.commons
}

// awaitTurn is for one that is made after the commit: it waits for those before it.
func (a *arrival) awaitTurn() {
	for _, other := range a.before {
		select {
		case <-other.made:
		case <-a.s.ctx.Done():
		}
	}
}

// leadOn is for one that has left its node. Then all have, though their node may have died before it could say so.
func (a *arrival) leadOn() {
	if a.company == nil {
		return
	}
	a.s.c.Lock.Lock()
	defer a.s.c.Lock.Unlock()
	for _, other := range a.company.members {
		if !other.atHome { // at home the surrogate says when
			other.led.Store(true)
		}
	}
}
