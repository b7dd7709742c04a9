package client

import (
	"bytes"
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

const (
	// gateTime is how long a walk through a directory waits at most, and blindTime a request of which that is not
	// known: the kernel has no /proc/TID/stack, or the thread is in no PID namespace of this process.
	gateTime  = time.Minute
	blindTime = 50 * time.Millisecond
)

// gate is what the kernel has wrong of a directory. Mending it takes the kernel's lock of the directory, and the
// holder of that may be waiting for the token. So it is done beside all requests, and those wait for it that are about
// to use a name and hold no lock.
type gate struct {
	faults        map[string]fault // by name; "." is the listing
	noted, mended uint64           // count the faults
	changed       signal
	buried        bool // the kernel knows that it is removed, or cannot be told
}

type fault struct {
	number uint64
	kinds  faultKinds
}

type faultKinds uint8

const (
	wronglyAbsent faultKinds = 1 << iota
	wronglyThere
	// moved is a directory that the kernel has in another parent. It moves it at the next lookup, but cannot while
	// anybody renames; a rename of it fails for that very reason, and is tried once more.
	moved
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
	g.faults[name] = fault{g.noted, g.faults[name].kinds | kind}
	c.invalidateAttr(d)
}

// mend mends the faults of a directory until it has none.
func (c *Client) mend(d *node) {
	g := &d.dir.gate
	for g.closed() && !c.over() {
		noted, bury := g.noted, false
		for name, f := range g.faults {
			c.mendName(d, name, f.kinds)
			if c.over() {
				return
			}
			if g.faults[name] != f {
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

func (c *Client) mendName(d *node, name string, kinds faultKinds) {
	id, kernel := d.id, c.kernel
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
		c.look(d, func(fd int) { lookUp(fd, name) })
	}
}

// lookUp has the kernel look up the name of a directory, and move that there.
func lookUp(dir int, name string) {
	var x unix.Statx_t
	for pause := 50 * time.Microsecond; pause < time.Second; pause += pause / 2 {
		err := unix.Statx(dir, name, unix.AT_SYMLINK_NOFOLLOW|unix.AT_STATX_DONT_SYNC, 0, &x)
		if !errors.Is(err, unix.ESTALE) {
			return
		}
		nap(pause)
	}
}

// pass is called before the attributes of a directory are told. It waits until the faults are mended that are known
// now, unless the caller may hold the lock that this takes.
func (q *request) pass(d *node) {
	g := &d.dir.gate
	if d.dead() && !g.buried {
		g.buried = true
		q.wrong(d, ".", unburied)
	}
	noted := g.noted
	if !g.closed() {
		return
	}
	q.detach()
	q.mu.Unlock()
	late := time.NewTimer(patience(q.proc, int(q.PID)))
	defer late.Stop()
	q.mu.Lock()
	for waits := true; waits && g.mended < noted && !q.over(); {
		waits = q.sleep(g.changed.next(), late.C)
	}
}

// patience is how long a thread that has sent Getattr can wait at a gate. Nothing in the request tells why it has.
func patience(proc, tid int) time.Duration {
	buf := make([]byte, 4096)
	for range 1000 {
		stack, err := sys.ReadProcess(proc, tid, "stack", buf)
		switch {
		case err != nil:
			return blindTime
		case bytes.Contains(stack, []byte("link_path_walk")), bytes.Contains(stack, []byte("may_open")):
			return gateTime
		case bytes.Contains(stack, []byte("fuse_")):
			return 0
		}
		nap(10 * time.Microsecond) // it still runs
	}
	return blindTime
}
