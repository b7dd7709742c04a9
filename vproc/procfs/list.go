package procfs

import (
	"cmp"
	"context"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/fuse"
	"ssi/internal/id"
)

// maxListings is how many open directories are remembered as they were when they
// were opened. Those of the others are listed again for each piece that is read.
const maxListings = 256

// item is a name in a directory. The keys of a directory grow, and a name always has
// the same: so a listing goes on where it was in a directory that changed.
type item struct {
	key  uint64
	name string
	node uint64
	kind uint32 // its type, as in st_mode
}

// listing is a directory as it was when it was listed.
type listing struct {
	node    uint64
	reader  uint32 // the thread that listed it
	items   []item
	begun   bool // somebody read its beginning: who goes back there wants to see it anew
	partial bool // a node did not answer, so reading past the last item fails
}

// listings is the open directories, by handle. Handles begin anywhere: they must not be those of an earlier process.
type listings struct {
	mu    sync.Mutex
	last  uint64
	open  map[uint64]*listing
	order []uint64 // oldest first; some may be closed
}

func newListings() listings { return listings{last: rand.Uint64(), open: map[uint64]*listing{}} }

// put keeps d under a handle; 0: a new one, which is the result.
func (l *listings) put(handle uint64, d *listing) uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	if handle == 0 {
		l.last++
		handle = l.last
	}
	if l.open[handle] == nil {
		l.order = append(l.order, handle)
	}
	l.open[handle] = d
	for len(l.open) > maxListings || len(l.order) > 2*maxListings {
		delete(l.open, l.order[0])
		l.order = l.order[1:]
	}
	return handle
}

func (l *listings) drop(handle uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.open, handle)
	if len(l.order) > 0 && l.order[len(l.order)-1] == handle {
		l.order = l.order[:len(l.order)-1]
	}
}

// scans reports whether a thread has an open listing of /proc.
func (l *listings) scans(tid uint32) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, d := range l.open {
		if d.node == rootID && d.reader == tid {
			return true
		}
	}
	return false
}

// get is the listing to read from at an offset, if there is one.
func (l *listings) get(r *fuse.Request) *listing {
	l.mu.Lock()
	defer l.mu.Unlock()
	in := r.IO()
	d := l.open[in.Handle]
	if d == nil || d.node != r.Node || d.begun && in.Offset == 0 {
		return nil
	}
	d.begun = d.begun || in.Offset == 0
	return d
}

func (t *tree) opendir(r *fuse.Request) {
	t.listFor(r, func(d *listing) { r.Opened(fuse.Opened{Handle: t.lists.put(0, d)}) })
}

func (t *tree) readdir(r *fuse.Request) {
	if d := t.lists.get(r); d != nil {
		t.emit(r, d)
		return
	}
	t.listFor(r, func(d *listing) {
		d.begun = true
		t.lists.put(r.IO().Handle, d)
		t.emit(r, d)
	})
}

// emit answers with the names after the offset.
func (t *tree) emit(r *fuse.Request, d *listing) {
	at, _ := slices.BinarySearchFunc(d.items, r.IO().Offset,
		func(i item, off uint64) int { return cmp.Compare(i.key, off+1) })
	if at == len(d.items) && d.partial {
		r.Error(unix.ETIMEDOUT)
		return
	}
	l, looked := r.Listing(), false
	items, known := t.part(r, d.items[at:])
	for _, i := range items {
		var e *fuse.Entry
		switch n := split(i.node); {
		case r.Op != fuse.ReaddirPlus || i.node == 0 || i.key <= 2:
		case n.kind == kindLocal:
			e = t.ahead(n.pid, &known)
		default:
			if o, ok := t.object(i.node); ok && o.from == nil {
				e = o.entry(i.node)
				looked = looked || o.remote
			}
		}
		if !l.Add(&fuse.Dirent{Name: i.name, Node: inodeNumber(max(i.node, 1)), Off: i.key, Type: i.kind}, e) {
			break
		}
	}
	if looked {
		t.fresh.looked()
		t.unsettle(d.items)
	}
	l.Send()
}

// listFor lists the directory of r and calls f, or answers with an error.
func (t *tree) listFor(r *fuse.Request, f func(d *listing)) {
	i := split(r.Node)
	if t.belowMount(r.Node, i) {
		t.fillIn(r)
		return
	}
	uninformed := r.Node == rootID && t.link != nil && t.link.uninformed()
	slow := uninformed || r.Node == rootID && len(t.table.nodes()) > 0 ||
		i.kind == kindFar && i.rest == farProc || i.kind == kindRemote && i.file() != fileDir
	do := func(ctx context.Context) {
		if uninformed {
			t.link.awaitFirstNews()
		}
		began := time.Now()
		partial := slow && r.Node == rootID && !t.localOnly(r) && !t.fresh.enumerate(t.table.nodes()...)
		items, e := t.list(ctx, r, i)
		if e != 0 {
			t.fail(r, e)
			return
		}
		if r.Node == rootID && slow && !partial && !t.localOnly(r) {
			var complete bool
			items, complete = t.addMigrants(items)
			partial = !complete
		}
		if partial && t.lostContact(began) { // reading these processes would wait or fail
			items = slices.DeleteFunc(items, func(one item) bool {
				i := split(one.node)
				return i.kind == kindRemote && t.table.suspended(i.node)
			})
		}
		f(&listing{node: r.Node, reader: r.PID, partial: partial,
			items: append([]item{{1, ".", r.Node, unix.S_IFDIR}, {2, "..", 0, unix.S_IFDIR}}, items...)})
	}
	if slow {
		t.wait(r, do)
		return
	}
	do(t.ctx)
}

// list is the names in a directory, in the order of their keys, which are above 2.
func (t *tree) list(ctx context.Context, r *fuse.Request, i ident) ([]item, unix.Errno) {
	var all []item
	add := func(key int, name string, node uint64, mode uint32) {
		all = append(all, item{uint64(key) + 3, name, node, mode & unix.S_IFMT})
	}
	switch {
	case r.Node == rootID:
		return t.listRoot(t.localOnly(r))
	case r.Node == clusterID:
		for k, name := range t.table.clusterFiles() {
			add(k, name, named(kindInfo, 0, name), open)
		}
	case r.Node == sysvID:
		for k, name := range sysvFiles {
			add(k, name, 0, open)
		}
	case r.Node == farDirID:
		add(0, "etc", commonID, symlink)
		nodes := append(t.table.nodes(), t.table.itself())
		slices.Sort(nodes)
		for _, n := range nodes {
			if n != 0 {
				add(int(n), "node"+n.String(), farID(n, farNode), dir)
			}
		}
	case i.kind == kindLocal:
		return t.listHere(i)
	case i.kind == kindFar && i.rest == farNode:
		add(0, "proc", farID(i.node, farProc), dir)
		add(1, "dev", farID(i.node, farDev), symlink)
		if sharedRoot() {
			for own, name := range ownTops()[:ownListed] {
				add(2+own, name, farID(i.node, farOwn+own), symlink)
			}
		}
	case i.kind == kindFar && i.rest == farProc:
		return t.listFar(ctx, r, i.node)
	case i.kind == kindTask:
		tid, _ := i.task()
		for f := 1; f < len(taskFiles); f++ {
			add(f, taskFiles[f].name, i.thread(tid, f), taskFiles[f].mode)
		}
	case i.kind == kindRemote && i.file() == fileDir:
		if q, _ := t.processOn(i); q == nil {
			return nil, unix.ENOENT
		}
		for f := 1; f < len(files); f++ {
			if t.table.has(i.node, f) {
				add(f, files[f].name, i.remote(f, 0), files[f].mode)
			}
		}
	case i.kind == kindRemote:
		return t.listOf(ctx, r, i)
	default:
		return nil, unix.ENOTDIR
	}
	return all, 0
}

// listOf is the names in a directory within that of a process elsewhere.
func (t *tree) listOf(ctx context.Context, r *fuse.Request, i ident) ([]item, unix.Errno) {
	q, _ := t.processOn(i)
	if q == nil {
		return nil, unix.ENOENT
	}
	var all []item
	f := i.file()
	switch {
	case f == fileNS:
		for k, name := range namespaces {
			all = append(all, item{uint64(k) + 3, name, i.child(fileNS, uint32(k)), unix.S_IFLNK})
		}
		return all, 0
	case f == fileTask && q.threads == 1:
		return []item{{uint64(q.pid) + 3, pidName(q.pid), i.thread(q.pid, fileDir), unix.S_IFDIR}}, 0
	case f != fileFD && f != fileFDInfo && f != fileTask:
		return nil, unix.ENOTDIR
	}
	names := &question{node: i.node, pid: i.pid, path: files[f].name, what: What_LIST, stranger: f == fileTask}
	rep, e := t.follow(ctx, i.node, names.request(t.callerFor(r, names).Caller, nil))
	if e == 0 {
		e = unix.Errno(rep.GetErrno())
	}
	if e != 0 {
		return nil, e
	}
	for _, name := range rep.GetNames() {
		n, err := strconv.ParseUint(name, 10, numberBits)
		if err != nil {
			continue
		}
		one := item{n + 3, strconv.FormatUint(n, 10), i.child(f, uint32(n)), unix.S_IFLNK}
		switch f {
		case fileFDInfo:
			one.kind = unix.S_IFREG
		case fileTask:
			one.node, one.kind = i.thread(id.PID(n), fileDir), unix.S_IFDIR
		}
		all = append(all, one)
	}
	if f == fileFD && t.programOf(r) == "lslocks" {
		if all, e = t.sharedDescriptors(ctx, r, i, all); e != 0 {
			return nil, e
		}
	}
	slices.SortFunc(all, byKey)
	return slices.CompactFunc(all, func(a, b item) bool { return a.key == b.key }), 0
}

func byKey(a, b item) int { return cmp.Compare(a.key, b.key) }

// firstPID is where the keys of PIDs begin in /proc; the names before are in the
// order of the kernel, as in proc(5).
const firstPID = 1 << 16

// processItem is the name of a process. Local ones are links, and said to be directories: programs look for those.
func processItem(pid id.PID, node uint64) item {
	return item{firstPID + uint64(pid), pidName(pid), node, unix.S_IFDIR}
}

// listRoot is the names in /proc: those of the node, and the processes of all
// nodes in the order of their PIDs, or of this one only.
func (t *tree) listRoot(localOnly bool) ([]item, unix.Errno) {
	var remote []*process
	if !localOnly {
		remote = t.table.list()
	}
	names, err := namesIn(t.real, ".")
	if err != nil {
		return nil, unix.EIO
	}
	all := make([]item, 0, len(names)+len(remote)+1)
	key := uint64(3)
	var local []id.PID
	for _, name := range names {
		if pid, ok := pidOf(name); ok {
			local = append(local, pid)
			continue
		}
		one := item{key, name, 0, unix.S_IFLNK}
		switch name {
		case "self":
			one.node = selfID
		case locksName:
			one.kind = unix.S_IFREG
		case "thread-self":
			one.node = threadSelfID
		default:
			one.node = t.staticID(name)
			if t.bound[name] || name == sysvName {
				one.kind = unix.S_IFDIR
			}
		}
		all = append(all, one)
		key++
	}
	all = append(all, item{key, "cluster", clusterID, unix.S_IFDIR})
	transits := t.transits.list()
	slices.Sort(local)
	t.settle(local)
	for _, pid := range local {
		for len(remote) > 0 && remote[0].pid < pid {
			all = append(all, processItem(remote[0].pid, processID(remote[0].node, remote[0].pid).number()))
			remote = remote[1:]
		}
		switch q, here := t.place(pid, transits[pid]); {
		case len(remote) > 0 && remote[0].pid == pid: // it has another place there, too
			if here {
				remote = remote[1:]
				all = append(all, processItem(pid, localPID(pid)))
			}
		case here && q == nil:
			all = append(all, processItem(pid, localPID(pid)))
		}
	}
	for _, q := range remote {
		all = append(all, processItem(q.pid, processID(q.node, q.pid).number()))
	}
	return all, 0
}

// listFar is the names in the procfs of another node.
func (t *tree) listFar(ctx context.Context, r *fuse.Request, n id.Node) ([]item, unix.Errno) {
	if !t.fresh.enumerate(n) {
		if t.lostContact(time.Now()) {
			return nil, errOutage
		}
		return nil, unix.ETIMEDOUT
	}
	if _, up := t.table.up(n); !up {
		return nil, unix.ENOENT
	}
	rep, e := t.ask(ctx, r, &question{node: n, path: ".", what: What_LIST, stranger: true})
	if e != 0 {
		return nil, e
	}
	var all []item
	for k, name := range nodeFiles {
		if slices.Contains(rep.GetNames(), name) {
			all = append(all, item{uint64(k) + 3, name, farID(n, farFile+k), unix.S_IFREG})
		}
	}
	for _, q := range t.table.listOn(n) {
		i := processID(n, q.pid)
		i.far = true
		all = append(all, processItem(q.pid, i.number()))
	}
	return all, 0
}
