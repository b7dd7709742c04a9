package procfs

import (
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"ssi/internal/fuse"
	"ssi/internal/sys"
	"ssi/vproc/usage"
)

// The start time in a stat counts from the boot of the reader's time namespace (time_namespaces(7)), which a migrated
// process usually has for itself. The kernel caches one content for each node ID, so each offset gets its own IDs.
//
// That takes a lookup for each open(2), which the stat of a process needs only while this node has such a namespace.
// Its creator, whether rexecd or unshare(1), reveals it by using /proc/self, and any other member by listing /proc.

const (
	// rescanAfter is the minimum time between searches for the remaining time namespaces.
	rescanAfter = 5 * time.Second
	// maxShifted is the number of shifted files that stay valid without being used.
	maxShifted = 1 << 15
)

// clocks tracks the time namespaces of this node.
type clocks struct {
	real   *os.File
	own    string      // this process's namespace; empty if the kernel has none
	offset int64       // its offset in ticks
	mixed  atomic.Bool // processes may be in other namespaces

	mu         sync.Mutex
	seen       time.Time // when that was last confirmed
	serial     uint32
	young, old shiftedFiles // old is dropped when young is full
}

// shifted is a stat file as a time namespace sees it.
type shifted struct {
	stat   uint64 // the node ID for readers without an offset
	offset int64  // ticks
}

type shiftedFiles struct {
	ids   map[shifted]uint64
	files map[uint64]shifted
}

func newClocks(real *os.File) *clocks {
	c := &clocks{real: real, serial: rand.Uint32()} // the previous daemon's IDs may still be in use
	c.own, c.offset = c.namespace("self", "time"), c.readOffset(os.Getpid())
	c.mixed.Store(true) // until the first search
	return c
}

// namespace returns the target of a link in /proc/PID/ns, or "" if the process has exited.
func (c *clocks) namespace(pid, name string) string {
	link, _ := readLink(int(c.real.Fd()), pid+"/ns/"+name)
	return string(link)
}

func (c *clocks) differs(pid, name string) bool {
	ns := c.namespace(pid, name)
	return ns != "" && ns != c.own
}

// readOffset returns the offset of CLOCK_BOOTTIME in ticks. The kernel shows it only for a thread's children, which
// have another namespace just between unshare(2) and the next execve(2) or setns(2).
func (c *clocks) readOffset(tid int) int64 {
	text, _ := sys.ReadProcess(int(c.real.Fd()), tid, "timens_offsets", make([]byte, 256)) // then it is zero
	return usage.BootOffset(text)
}

// offsetOf returns the ticks by which a thread's boot clock is ahead of this process's.
func (c *clocks) offsetOf(tid uint32) int64 {
	if !c.differs(strconv.Itoa(int(tid)), "time") {
		return 0
	}
	return c.readOffset(int(tid)) - c.offset
}

// rescan clears mixed if the last other namespace has ended.
func (c *clocks) rescan() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.mixed.Load() || time.Since(c.seen) < rescanAfter {
		return
	}
	names, err := namesIn(c.real, ".")
	c.seen = time.Now()
	c.mixed.Store(err != nil || slices.ContainsFunc(names, func(name string) bool {
		_, isPID := pidOf(name)
		return isPID && c.differs(name, "time_for_children")
	}))
}

// noteClocks stops the caching of stat files if the caller has another time namespace, or is creating one.
func (t *tree) noteClocks(r *fuse.Request) {
	c := t.clocks
	if !c.differs(strconv.Itoa(int(r.PID)), "time_for_children") {
		return
	}
	c.mu.Lock()
	c.seen = time.Now()
	was := c.mixed.Swap(true)
	c.mu.Unlock()
	if was {
		return
	}
	// Invalidating the names could block on a lock of the directory. Without the attributes, the kernel asks getattr.
	for _, i := range t.table.processIDs() {
		for _, i.far = range []bool{false, true} {
			_ = t.conn.Invalidate(i.remote(fileStat, 0), false) // fails if the kernel does not have it
		}
	}
}

// processIDs returns the directories of all remote processes.
func (t *Table) processIDs() (all []ident) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for node, p := range t.peers {
		for pid := range p.procs {
			all = append(all, processID(node, pid))
		}
	}
	return all
}

// isStat reports whether i is the stat file of a remote process or thread, for readers without an offset.
func (i ident) isStat() bool {
	_, file := i.task()
	return i.kind == kindRemote && i.file() == fileStat || i.kind == kindTask && file == fileStat
}

// statEntry answers the lookup of stat file n.
func (t *tree) statEntry(r *fuse.Request, n uint64, o *object) {
	t.noteClocks(r)
	t.clocks.rescan()
	if offset := t.clocks.offsetOf(r.PID); offset != 0 {
		n = t.clocks.idOf(shifted{n, offset})
		o.shift(offset)
	} else if split(n).kind == kindRemote {
		if o.ttl = attrTTL; t.clocks.mixed.Load() { // changes invalidate the attributes
			o.name = 0
		}
	}
	r.Entry(o.entry(n))
}

// shiftedStat is object for a result of idOf.
func (t *tree) shiftedStat(n uint64) (object, bool) {
	s, ok := t.clocks.find(n)
	if !ok {
		return object{}, false
	}
	o, ok := t.object(s.stat)
	o.shift(s.offset)
	return o, ok
}

// shift converts a stat for a reader with an offset. Nothing invalidates the result, so the kernel must ask for its
// attributes before each read.
func (o *object) shift(offset int64) {
	o.give(rewriteStat(o.content, offset-o.early))
	o.name, o.ttl = 0, 0
}

// idOf returns the node ID of a shifted file.
func (c *clocks) idOf(s shifted) uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	n, known := c.young.ids[s]
	if !known {
		n, known = c.old.ids[s]
	}
	for !known {
		c.serial++
		n = split(s.stat).remote(fileShifted, c.serial)
		known = c.young.files[n].stat == 0 && c.old.files[n].stat == 0
	}
	c.keep(n, s)
	return n
}

// find is the inverse of idOf.
func (c *clocks) find(n uint64) (s shifted, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if s, ok = c.young.files[n]; !ok {
		if s, ok = c.old.files[n]; ok {
			c.keep(n, s)
		}
	}
	return s, ok
}

// keep records that a file is in use. c.mu must be held.
func (c *clocks) keep(n uint64, s shifted) {
	if c.young.ids == nil || len(c.young.ids) >= maxShifted {
		c.old, c.young = c.young, shiftedFiles{map[shifted]uint64{}, map[uint64]shifted{}}
	}
	c.young.ids[s], c.young.files[n] = n, s
}

// unshifted returns the ID of the file from which n is derived, or n.
func (c *clocks) unshifted(n uint64) uint64 {
	if s, ok := c.find(n); ok {
		return s.stat
	}
	return n
}
