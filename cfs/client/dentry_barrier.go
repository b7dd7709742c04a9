package client

import (
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
)

const (
	// blindTime is how long a request waits at a gate if its caller may or may not hold the directory's lock: the
	// kernel's stacks are unusable, or the thread is in no PID namespace of this process. Then it fails.
	blindTime = 250 * time.Millisecond
	// moveTime is how long a lookup is repeated while renames keep the kernel from moving a directory.
	moveTime = 5 * time.Second
)

// gate is what the kernel has wrong of a directory. Mending it takes the kernel's lock of the directory, and the
// holder of that may be waiting for the token. So it is done beside all requests, and those wait for it that are about
// to use a name and hold no lock.
type gate struct {
	faults        map[string]fault // by name; "." is the listing
	noted, mended uint64           // count the faults
	changed       signal
	unlocated     bool // see relocateMissed
	buried        bool // the kernel knows that it is removed, or cannot be told
}

type fault struct {
	number    uint64
	kinds     faultKinds
	displaced rpc.Handle // the directory that the kernel has under the name
}

type faultKinds uint8

const (
	wronglyAbsent faultKinds = 1 << iota
	wronglyThere
	// moved is a directory that the kernel has in another parent. It moves it at the next lookup, but cannot while
	// anybody renames; a rename of it fails for that very reason, and is tried once more.
	moved
	departed // of ".": another node may have moved the directory
	unburied // of ".": another node has removed the directory
)

func (g *gate) closed() bool { return g.mended < g.noted }

// wrong notes a fault, and closes the gate of its directory until it is mended.
func (c *Client) wrong(d *node, name string, kind faultKinds) {
	if d.id == 0 {
		return
	}
	g := &d.dir.gate
	if kind != moved && name != "." {
		c.put(key(keyName, d.id, name), []byte(doubtful))
	}
	if !g.closed() {
		g.faults = map[string]fault{}
		c.start(func() { c.mend(d) })
	}
	g.noted++
	g.faults[name] = fault{g.noted, g.faults[name].kinds | kind, g.faults[name].displaced}
	c.invalidateAttr(d)
}

// displace notes that the kernel has a file under a name that no longer leads to it.
func (c *Client) displace(d *node, name string, file rpc.Handle) {
	c.wrong(d, name, wronglyThere)
	if f, noted := d.dir.faults[name]; noted && c.cachedDir(file) != nil {
		f.displaced = file
		d.dir.faults[name] = f
	}
}

// mend mends the faults of a directory until it has none.
func (c *Client) mend(d *node) {
	g := &d.dir.gate
	for g.closed() && !c.over() {
		noted, bury := g.noted, false
		for name, f := range g.faults {
			c.mendName(d, name)
			if c.over() {
				return
			}
			if g.faults[name].number != f.number {
				continue
			}
			bury = bury || f.kinds&unburied != 0
			delete(g.faults, name)
			if !d.dir.names[name].kernel {
				c.unkeep(keyName, d.id, name)
			}
		}
		if bury { // last: the kernel must have no name in it
			c.bury(d)
		}
		g.mended = noted
		g.changed.wake()
	}
}

func (c *Client) mendName(d *node, name string) {
	if f := d.dir.faults[name]; f.kinds&departed != 0 {
		defer c.lockRelocation()()
		c.relocate(d)
	} else if f.displaced != "" || c.cachedDir(d.dir.names[name].file) != nil {
		defer c.lockRelocation()()
		c.relocate(c.cachedDir(f.displaced))
	}
	if c.over() {
		return
	}
	id, kernel, kinds := d.id, c.kernel, d.dir.faults[name].kinds
	c.mu.Unlock()
	// These fail only when the mount is gone.
	switch {
	case name == ".": // who holds the lock may still be adding to the old listing
		_, _ = kernel.Expire(id, name), kernel.Invalidate(id, true)
	case kinds&wronglyThere != 0:
		_ = kernel.InvalidateEntry(id, name)
	case kinds&wronglyAbsent != 0: // it may have been made here since, and be open
		_ = kernel.Expire(id, name)
	}
	c.mu.Lock()
	if kinds&moved != 0 {
		c.look(d, func(fd int) { c.lookUp(fd, name) })
	}
}

// lookUp has the kernel look up the name of a directory, and move the directory there. It reports whether the name was
// found. It is called without Client.mu.
func (c *Client) lookUp(dir int, name string) bool {
	var err error
	began := time.Now()
	c.poll(func() bool {
		err = unix.Statx(dir, name, unix.AT_SYMLINK_NOFOLLOW|unix.AT_STATX_DONT_SYNC, 0, &unix.Statx_t{})
		return !errors.Is(err, unix.ESTALE) || time.Since(began) > moveTime
	})
	return err == nil
}

// pass is called before the attributes of a directory are told. It waits until the faults are mended that are known
// now, unless the caller may hold the lock that this takes. Only its stack tells that.
func (q *request) pass(d *node) (e unix.Errno) {
	g := &d.dir.gate
	if d.dead() && !g.buried {
		g.buried = true
		q.wrong(d, ".", unburied)
	}
	q.checkLocation(d)
	noted := g.noted
	if !g.closed() || q.own[q.PID] {
		return 0
	}
	for !q.probed && e == 0 {
		e = q.wait(q.changed.next())
	}
	var stack kernelStack
	if q.detach(); q.stacksUsable.Load() {
		q.outside(func() { stack = q.callerStack(q.PID) })
	}
	for late := time.After(blindTime); g.mended < noted && e == 0 && !q.over(); {
		switch {
		case stack.has(walkSymbol, openSymbol):
			e = q.wait(g.changed.next())
		case stack.has(fuseSymbols):
			return 0
		case !q.sleep(g.changed.next(), late):
			e = unix.ESTALE // the kernel releases its locks and tries once more
		}
	}
	return e
}
