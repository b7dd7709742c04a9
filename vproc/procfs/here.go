package procfs

import (
	"cmp"
	"context"
	"fmt"
	"hash/fnv"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/ctxnode"
	"ssi/internal/fuse"
	"ssi/internal/id"
	"ssi/internal/sys"
)

// A process of this node has two faces. Who goes through its name (open, stat, /proc/PID/stat) finds a link to the
// kernel's own directory, and everything in there is what the kernel says. Who wants the name itself (lstat,
// O_NOFOLLOW) finds a directory, as everywhere: its files are links into the kernel's. So the kernel asks each time
// who goes where, and keeps only where a link leads. For who goes through one process after the other it keeps the
// name, too, for a moment (walkers.go).

// What a node ID of kindLocal stands for; its rest is thread 22 | this 6.
const (
	hereLink    = iota // /proc/PID, for who follows it
	hereSelf           // /proc/self or, with a thread, thread-self, for who reads it
	hereDir            // /proc/PID, for who does not follow it
	hereTask           // the directory task in there
	hereThread         // and that of a thread
	hereArrived        // like hereSelf, for a caller that follows it before its PID is settled (place.go)
	hereInfoDir        // the directory fdinfo, for who opens that of a file that may have locks (fdinfo.go)
	hereInfo           // a link to the kernel's file in there; it has the descriptor in place of the thread
)

// A node ID of kindLocal with far set is a file in hereDir or hereThread (then with the thread): a link. The hash of
// its name is in node 10 | the last 6 bits.

func hereID(pid, tid id.PID, what int) uint64 {
	return ident{kind: kindLocal, pid: pid, rest: uint64(tid)<<taskBits | uint64(what)}.number()
}

// isSelf reports whether a node ID is one caller's own link self or thread-self.
func isSelf(i ident) bool {
	_, what := i.task()
	return i.kind == kindLocal && !i.far && (what == hereSelf || what == hereArrived)
}

// hereName is the directory of a local process, or of a thread of it, in the plain proc(5).
func hereName(pid, tid id.PID) string {
	if tid == 0 {
		return pidName(pid)
	}
	return pidName(pid) + "/task/" + pidName(tid)
}

// lookupSelf answers self and thread-self. Who follows them goes by the kernel's own: that is one link for all, which
// the kernel keeps (see pin). Who reads them is told its number, by a link of its own.
func (t *tree) lookupSelf(r *fuse.Request) {
	follow, tid := selfLinkID, id.PID(0)
	if r.Name == "thread-self" {
		follow, tid = threadSelfLinkID, id.PID(r.PID)
	}
	stops, locks := t.stopsOrLocks(r, r.Name)
	pid := t.threads.process(r.PID, t.processOf)
	if pid == 0 { // a caller from outside: the link leads nowhere, as in proc(5) itself
		t.foundHere(r, follow, 0)
		return
	}
	n := follow
	if stops { // of self/where the caller reads this, and comes back for the number
		n = hereID(pid, tid, hereSelf)
	} else if locks { // not by the number, which the kernel may have cached
		n = hereID(pid, selfDir, hereInfoDir)
	} else if t.uncertain(pid) { // the kernel has not cached this link, so readlink gets to settle the PID
		n = hereID(pid, tid, hereArrived)
	}
	t.foundHere(r, n, 0)
}

// lookupHere answers the name of a local process. frozen tells that it is about to migrate.
func (t *tree) lookupHere(r *fuse.Request, pid id.PID, frozen bool) {
	if stops, locks := t.stopsOrLocks(r, r.Name); stops || locks {
		t.walkers.wantDirectory()
		t.foundHere(r, hereID(pid, 0, hereDir), 0)
		return
	}
	if frozen { // the kernel's directory is about to go
		t.foundHere(r, hereID(pid, 0, hereDir), 0)
		return
	}
	ttl := t.walkers.ttl(r.PID, pid)
	if ttl != 0 && hasMigrated(pid) { // a cached link would lead the next caller to the kernel's stat
		ttl = 0
	}
	t.foundHere(r, localPID(pid), ttl)
}

// foundHere answers a lookup with something of a local process that the kernel may believe for ttl.
func (t *tree) foundHere(r *fuse.Request, n uint64, ttl time.Duration) {
	o, ok := t.object(n)
	if !ok {
		r.Error(unix.ENOENT)
		return
	}
	o.name = ttl
	t.entry(r, n, &o)
}

// here is what a node ID of kindLocal stands for.
func (t *tree) here(i ident) (object, bool) {
	if i.far {
		return t.hereFile(i)
	}
	tid, what := i.task()
	switch what {
	case hereInfo:
		return linkTo("../../.local/" + infoName(i.pid, int(tid))), true
	case hereInfoDir:
		return object{attr: fuse.Attr{Mode: dir, Nlink: 2}}, true
	}
	name := hereName(i.pid, tid)
	var st unix.Stat_t
	if err := unix.Fstatat(int(t.real.Fd()), name, &st, unix.AT_SYMLINK_NOFOLLOW); err != nil {
		if what != hereDir {
			return object{}, false
		}
		p := t.transits.get(i.pid).GetProcess()
		return object{attr: fuse.Attr{Mode: dir, Nlink: 1, UID: p.GetUid(), GID: p.GetGid()}}, p != nil
	}
	o := object{attr: fuse.Attr{Mode: st.Mode, Mtime: time.Unix(st.Mtim.Unix()), Nlink: uint32(st.Nlink), UID: st.Uid,
		GID: st.Gid}, ttl: hereTTL}
	switch what {
	case hereLink:
		o = linkTo(".local/" + name)
		o.attr.UID, o.attr.GID = st.Uid, st.Gid
		o.ttl = 0 // so that the kernel asks when it is to be looked at itself: see getattr
	case hereSelf:
		o = linkTo(name)
	case hereArrived:
		o = linkTo(".local/" + name)
	}
	return o, true
}

// childHere finds a name in the directory of a local process or thread.
func (t *tree) childHere(r *fuse.Request, i ident) {
	tid, what := i.task()
	if what == hereInfoDir && tid == selfDir {
		tid, what = 0, hereDir
	}
	switch {
	case what == hereDir && r.Name == "task":
		t.foundHere(r, hereID(i.pid, 0, hereTask), 0)
		return
	case what == hereDir && r.Name == files[fileFDInfo].name && t.opensInfo(r):
		t.foundHere(r, hereID(i.pid, 0, hereInfoDir), 0)
		return
	case what == hereInfoDir:
		t.lookupInfo(r, i.pid)
		return
	case what == hereTask:
		if tid, ok := pidOf(r.Name); ok {
			t.foundHere(r, hereID(i.pid, tid, hereThread), 0)
			return
		}
		r.Error(unix.ENOENT)
		return
	}
	if n, ok := t.recordedFile(i.pid, r.Name); ok && tid == 0 {
		t.found(r, n)
		return
	}
	if tid == 0 && r.Name == files[fileStat].name && hasMigrated(i.pid) {
		t.serveCorrected(r, processID(0, i.pid).remote(fileCorrected, 0))
		return
	}
	dir := hereName(i.pid, tid)
	var st unix.Stat_t
	err := unix.Fstatat(int(t.real.Fd()), dir+"/"+r.Name, &st, unix.AT_SYMLINK_NOFOLLOW)
	if err != nil && (tid != 0 || !ours(r.Name)) {
		r.Error(unix.ENOENT)
		return
	}
	if st.Mode&unix.S_IFMT == unix.S_IFLNK && t.stops(r, r.Name) {
		t.linkHere(r, i.pid, dir+"/"+r.Name)
		return
	}
	hash := t.hashOf(r.Name)
	t.foundHere(r, ident{far: true, kind: kindLocal, node: id.Node(hash >> taskBits), pid: i.pid,
		rest: uint64(tid)<<taskBits | uint64(hash)&(1<<taskBits-1)}.number(), 0)
}

// linkHere answers with a link of a local process as the kernel tells it the caller: where it leads is not for
// everybody.
func (t *tree) linkHere(r *fuse.Request, pid id.PID, name string) {
	t.wait(r, func(context.Context) {
		c := t.callerOf(r)
		s := &answer{node: processID(0, pid).remote(fileTold, 0),
			asker: asker{question: question{pid: pid, path: name}, tid: r.PID, who: c.who}, at: time.Now()}
		s.err = sys.Errno(sys.As(sys.Credentials{UID: c.GetUid(), GID: c.GetGid(), Groups: c.GetGroups()},
			func() (err error) {
				s.data, err = readLink(int(t.real.Fd()), name)
				return err
			}))
		t.answers.add(s)
		t.foundHere(r, s.node, 0)
	})
}

// hereFile is the link to a file of a local process, seen from the directory that is no link itself.
func (t *tree) hereFile(i ident) (object, bool) {
	tid, low := i.task()
	name := t.nameOf(uint16(i.node)<<taskBits | uint16(low))
	if name == "" {
		return object{}, false
	}
	if ours(name) {
		return t.ourFile(i.pid, name)
	}
	up := "../"
	if tid != 0 {
		up = "../../../"
	}
	return linkTo(up + ".local/" + hereName(i.pid, tid) + "/" + name), true
}

// ours reports whether a file of processes is none of the kernel.
func ours(name string) bool { return slices.Contains(ourNames(), name) }

func ourNames() []string {
	return []string{files[fileWhere].name, files[fileGoto].name, files[fileContext].name}
}

// contextOf is the content of fileContext for a process of this node, by the plain proc(5).
func contextOf(real *os.File, pid id.PID, self id.Node) []byte {
	mounts, _ := os.ReadFile(fmt.Sprintf("%s/%d/mountinfo", real.Name(), pid)) // a zombie has none
	n, _ := ctxnode.In(string(mounts), "")
	return []byte(cmp.Or(n, self).String() + "\n")
}

// ourFile is such a file of a local process.
func (t *tree) ourFile(pid id.PID, name string) (object, bool) {
	o, ok := t.here(ident{pid: pid, rest: hereDir})
	o.attr.Nlink, o.ttl = 1, 0
	switch name {
	case files[fileWhere].name:
		o.attr.Mode = files[fileWhere].mode
		o.give([]byte(t.table.itself().String() + "\n"))
	case files[fileContext].name:
		o.attr.Mode = files[fileContext].mode
		o.give(contextOf(t.real, pid, t.table.itself()))
	default:
		o.attr.Mode, o.attr.Size, o.err = files[fileGoto].mode, 1, unix.EINVAL // as in ofProcess
	}
	return o, ok
}

// isGoto reports whether a node ID is fileGoto of a local process.
func isGoto(i ident) bool {
	_, low := i.task()
	return i.kind == kindLocal && i.far && uint16(i.node)<<taskBits|uint16(low) == nameHash(files[fileGoto].name)
}

// listHere is the names in the directory of a local process, or in one below.
func (t *tree) listHere(i ident) ([]item, unix.Errno) {
	tid, what := i.task()
	dir := hereName(i.pid, tid)
	if what == hereTask {
		dir += "/task"
	}
	names, err := namesIn(t.real, dir)
	if err != nil {
		return nil, unix.ENOENT
	}
	slices.Sort(names)
	var all []item
	for k, name := range names {
		one := item{uint64(k) + 3, name, 0, unix.S_IFLNK}
		if what == hereTask || what == hereDir && name == "task" {
			one.kind = unix.S_IFDIR
		}
		all = append(all, one)
	}
	return all, 0
}

// hashOf is the number of a name in the directory of a local process, in 16 bits; the kernel has some sixty of them.
func (t *tree) hashOf(name string) uint16 {
	hash := nameHash(name)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.hereNames[hash] = name
	return hash
}

func nameHash(name string) uint16 {
	h := fnv.New32a()
	_, _ = h.Write([]byte(name))
	return uint16(h.Sum32() ^ h.Sum32()>>16)
}

// nameOf is the name of a number, which a server before this one may have told; "": none.
func (t *tree) nameOf(hash uint16) string {
	t.mu.Lock()
	name := t.hereNames[hash]
	t.mu.Unlock()
	if name != "" {
		return name
	}
	for _, dir := range []string{"self/.", "thread-self/."} { // where the links lead
		names, _ := namesIn(t.real, dir)
		names = append(names, ourNames()...)
		if i := slices.IndexFunc(names, func(name string) bool { return nameHash(name) == hash }); i >= 0 {
			return names[i]
		}
	}
	return ""
}
