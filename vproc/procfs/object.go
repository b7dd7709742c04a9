package procfs

import (
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/ctxnode"
	"ssi/internal/fuse"
	"ssi/internal/id"
)

// object is what a node ID stands for, as far as that is known here.
type object struct {
	attr    fuse.Attr
	ttl     time.Duration // for how long the kernel may believe attr
	name    time.Duration // and the name
	content []byte        // of a file or link
	err     unix.Errno    // what reading it gives instead
	from    *question     // home has to be asked for the content; nil: not
	remote  bool          // it tells of another node
	early   int64         // of a stat: see beforeBoot
}

// question is what a node is asked.
type question struct {
	node     id.Node
	pid      id.PID // 0: a file of the node
	path     string
	what     What
	stranger bool // asked in nobody's name: the answer is for all
}

func directory() object {
	return object{attr: fuse.Attr{Mode: dir, Nlink: 1}, ttl: attrTTL, name: attrTTL}
}

// mountPoint is a directory that never goes: to forget its name is to unmount what is
// mounted on it (d_invalidate in fs/dcache.c).
func mountPoint() object {
	o := directory()
	o.name = always
	return o
}

func linkTo(to string) object {
	return object{attr: fuse.Attr{Mode: symlink, Nlink: 1, Size: uint64(len(to))}, ttl: attrTTL, name: attrTTL,
		content: []byte(to)}
}

func pidName(pid id.PID) string { return strconv.Itoa(int(pid)) }

// object finds what n stands for; false: nothing (any more).
func (t *tree) object(n uint64) (object, bool) {
	switch i := split(n); i.kind {
	case kindFixed:
		return t.fixed(n)
	case kindLocal:
		return t.here(i)
	case kindStatic:
		return t.static(n)
	case kindInfo:
		if i.node == locksPlace {
			return t.locksFile(n, i), true
		} else if i.node != 0 {
			return t.sysvFile(n, i)
		}
		return t.info(n)
	case kindFar:
		return t.farObject(n, i)
	case kindRemote, kindItem, kindTask:
		if i.kind == kindRemote && i.file() == fileTold {
			return t.toldLink(n)
		} else if i.kind == kindRemote && i.file() == fileShifted {
			return t.shiftedStat(n)
		} else if i.kind == kindRemote && i.file() == fileLocked {
			return t.lockedInfo(n)
		}
		q, current := t.processOn(i)
		if q == nil {
			return object{}, false
		}
		o, ok := t.ofProcess(q, i)
		if o.remote = true; !current || i.isStat() && (i.kind == kindTask || t.clocks.mixed.Load()) {
			o.name, o.ttl = 0, 0
		}
		return o, ok
	}
	return object{}, false
}

func (t *tree) fixed(n uint64) (object, bool) {
	switch n {
	case rootID, localID, clusterID, farDirID:
		return mountPoint(), true
	case sysvID:
		o := directory()
		o.name = 0 // see sharesIPC
		return o, true
	case commonID:
		return linkTo("/etc"), true
	case selfLinkID:
		return linkTo(".local/self"), true
	case threadSelfLinkID:
		return linkTo(".local/thread-self"), true
	}
	return object{}, false
}

// toldLink is a link of a process as it was told to one caller.
func (t *tree) toldLink(n uint64) (object, bool) {
	a := t.answers.get(n)
	if a == nil {
		return object{}, false
	}
	o := linkTo(string(a.data))
	o.err = a.err
	return o, true
}

// static is a file of the node.
func (t *tree) static(n uint64) (object, bool) {
	name, ok := t.staticName(n)
	if !ok {
		return object{}, false
	}
	if t.bound[name] {
		return mountPoint(), true
	}
	var st unix.Stat_t
	if err := unix.Fstatat(int(t.real.Fd()), name, &st, unix.AT_SYMLINK_NOFOLLOW); err != nil {
		return object{}, false
	}
	if st.Mode&unix.S_IFMT == unix.S_IFLNK { // net → self/net
		to, err := readLink(int(t.real.Fd()), name)
		return linkTo(string(to)), err == nil
	}
	o := linkTo(".local/" + name)
	if name == sysvName {
		o.name = 0
	}
	return o, true
}

func (t *tree) staticName(n uint64) (string, bool) {
	t.mu.Lock()
	name, ok := t.statics[n]
	t.mu.Unlock()
	if ok {
		return name, true
	}
	names, _ := namesIn(t.real, ".") // a server before this one told it
	for _, name := range slices.AppendSeq(names, maps.Keys(t.bound)) {
		if t.staticID(name) == n {
			return name, true
		}
	}
	return "", false
}

// staticID is the ID of a file of the node.
func (t *tree) staticID(name string) uint64 {
	n := named(kindStatic, 0, name)
	t.mu.Lock()
	t.statics[n] = name
	t.mu.Unlock()
	return n
}

// info is a file of /proc/cluster. The role node of this machine makes it for whom looks it up: in a
// large cluster it changes more often than anybody reads it.
func (t *tree) info(n uint64) (object, bool) {
	for _, name := range t.table.clusterFiles() {
		if named(kindInfo, 0, name) == n {
			o := object{attr: fuse.Attr{Mode: open, Nlink: 1},
				from: &question{node: t.table.itself(), path: infoPath + name, stranger: true}}
			t.fill(&o, n)
			return o, true
		}
	}
	return object{}, false
}

// farObject is a file or directory of /cluster/nodeN.
func (t *tree) farObject(n uint64, i ident) (object, bool) {
	self := t.table.itself()
	if _, up := t.table.up(i.node); !up && (i.node != self || self == 0) {
		return object{}, false
	}
	o := directory()
	switch what := int(i.rest); {
	case what == farNode:
		o.name = 0 // a node may leave at any time
	case what == farProc && i.node == self:
		o = linkTo("/proc/.local")
	case what == farProc:
	case what == farDev && i.node == self:
		o = linkTo(ctxnode.LocalDir)
	case what == farDev:
		o = linkTo(api.DevicesOf(i.node))
	case what >= farOwn && what-farOwn < len(ownTops()) && sharedRoot():
		o = linkTo(filepath.Join(api.NodesDir, i.node.String(), ownTops()[what-farOwn]))
	case i.node == self || what-farFile >= len(nodeFiles):
		return object{}, false
	default:
		o.from = &question{node: i.node, path: nodeFiles[what-farFile], stranger: true}
		o.attr.Mode = open
		t.fill(&o, n)
	}
	o.remote = true
	return o, true
}

// ofProcess is a file or directory of a process elsewhere.
func (t *tree) ofProcess(q *process, i ident) (object, bool) {
	o := object{attr: fuse.Attr{Nlink: 1, Mtime: q.changed, UID: q.uid, GID: q.gid}, ttl: attrTTL, name: attrTTL,
		early: q.early}
	switch i.kind {
	case kindItem:
		return o, t.item(q, i, &o)
	case kindTask:
		return o, t.task(q, i, &o)
	}
	if i.file() >= len(files) {
		return o, false
	}
	f := files[i.file()]
	o.attr.Mode = f.mode
	switch {
	case i.file() == fileDir && !i.far && t.tracer(q.pid) != 0:
		o.name = 0 // the tracer must not find the result of another caller's lookup
	case i.file() == fileDir && t.transits.get(q.pid).GetState() == Transit_ARRIVING:
		o.name = 0 // it is about to be local
	case i.file() == fileWhere:
		o.give([]byte(q.node.String() + "\n"))
	case i.file() == fileCmdline && q.long:
		o.from = &question{node: q.node, pid: q.pid, path: f.name, stranger: true}
		t.fill(&o, i.number())
	case f.source == pushed:
		o.give(q.files[i.file()])
	case f.source == written:
		o.err, o.attr.Size = unix.EINVAL, 1 // the kernel does not ask for what is in an empty file
	case f.source == fetched:
		o.from = &question{node: q.node, pid: q.pid, path: f.name}
		t.fill(&o, i.number())
	case f.source == link:
		o.from = &question{node: q.node, pid: q.pid, path: f.name, what: What_LINK}
	}
	return o, true
}

// item is a numbered thing in a directory of a process.
func (t *tree) item(q *process, i ident, o *object) bool {
	d, number := i.item()
	switch d {
	case fileFD:
		o.attr.Mode = unix.S_IFLNK | 0o700
		o.from = &question{node: q.node, pid: q.pid, path: "fd/" + strconv.Itoa(int(number)), what: What_LINK}
		o.ttl, o.name = 0, 0
	case fileFDInfo:
		// One file for all who may read it: its owner, and root.
		o.attr.Mode = private
		o.from = &question{node: q.node, pid: q.pid, path: "fdinfo/" + strconv.Itoa(int(number))}
		t.fill(o, i.number())
	case fileNS:
		if int(number) >= len(namespaces) {
			return false
		}
		o.attr.Mode = symlink
		o.from = &question{node: q.node, pid: q.pid, path: "ns/" + namespaces[number], what: What_LINK}
	default:
		return false
	}
	return true
}

// task is the directory of a thread, or a file in it.
func (t *tree) task(q *process, i ident, o *object) bool {
	tid, file := i.task()
	if file >= len(taskFiles) || q.threads == 1 && tid != q.pid {
		return false
	}
	f := taskFiles[file]
	o.attr.Mode = f.mode
	o.ttl, o.name = keepUp, keepUp
	switch {
	case file == fileDir:
	case q.threads == 1 && file < filePushed && (file != fileCmdline || !q.long):
		o.give(q.files[file])
	default:
		o.from = &question{node: q.node, pid: q.pid, path: "task/" + pidName(tid) + "/" + f.name, stranger: true}
		t.fill(o, i.number())
	}
	return true
}

func (o *object) give(content []byte) {
	o.content = content
	o.attr.Size = uint64(len(content))
	o.attr.Blocks = (o.attr.Size + 511) / 512 // a file without any is taken for a hole
}

// entry tells the kernel of o, whose node ID is n.
func (o *object) entry(n uint64) *fuse.Entry {
	o.attr.Ino = inodeNumber(n)
	return &fuse.Entry{Node: n, Generation: 1, EntryTTL: o.name, AttrTTL: o.ttl, Attr: o.attr}
}

// fill takes the answer that was got for a file, if there is one. Its name is
// good for that one lookup only.
func (t *tree) fill(o *object, n uint64) {
	o.name = 0
	a := t.answers.get(n)
	if a == nil {
		return
	}
	o.from = nil
	o.give(a.data)
	o.attr.Mtime, o.early = a.at, a.early
	if o.err = a.err; o.err == unix.EACCES || o.err == unix.EPERM {
		o.attr.Mode &^= 0o555 // the kernel shall refuse to open it
	}
}
