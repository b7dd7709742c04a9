package procfs

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/fuse"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

// lookup answers what a name means in a directory.
func (t *tree) lookup(r *fuse.Request) {
	if r.Node == rootID {
		t.lookupRoot(r)
		return
	}
	i := split(r.Node)
	if i.far || i.kind == kindFar {
		t.far.Store(true)
	}
	if i.kind == kindLocal {
		t.childHere(r, i)
		return
	}
	if t.belowMount(r.Node, i) {
		t.fillIn(r)
		return
	}
	n, ok := t.child(r.Node, i, r.Name)
	switch {
	case ok && n == 0: // never there, as long as the process lives
		r.Entry(&fuse.Entry{EntryTTL: attrTTL})
		t.fresh.looked()
	case !ok:
		t.fail(r, unix.ENOENT)
	default:
		t.found(r, n)
	}
}

// child finds a name in a directory other than the root: 0 and true is a file
// that processes may have and this one has not.
func (t *tree) child(n uint64, i ident, name string) (uint64, bool) {
	switch {
	case n == clusterID:
		return named(kindInfo, 0, name), slices.Contains(t.table.clusterFiles(), name)
	case n == sysvID:
		return t.sysvChild(name)
	case n == farDirID && name == "etc":
		return commonID, true
	case n == farDirID:
		number, ok := strings.CutPrefix(name, "node")
		node, err := id.ParseNode(number)
		return farID(node, farNode), ok && err == nil && number == node.String()
	case i.kind == kindFar && i.rest == farNode:
		if own := slices.Index(ownTops(), name); own >= 0 {
			return farID(i.node, farOwn+own), true
		} else if name == "dev" {
			return farID(i.node, farDev), true
		}
		return farID(i.node, farProc), name == "proc"
	case i.kind == kindFar && i.rest == farProc:
		if pid, ok := pidOf(name); ok {
			i := processID(i.node, pid)
			i.far = true
			return i.number(), true
		}
		f := slices.Index(nodeFiles[:], name)
		return farID(i.node, farFile+f), f >= 0
	case i.kind == kindRemote:
		return t.childOf(i, name)
	case i.kind == kindTask:
		tid, file := i.task()
		f := slices.IndexFunc(taskFiles[:], func(f procFile) bool { return f.name == name })
		return i.thread(tid, f), file == fileDir && f > 0
	}
	return 0, false
}

// childOf finds a name in a directory of a process elsewhere.
func (t *tree) childOf(i ident, name string) (uint64, bool) {
	switch i.file() {
	case fileDir:
		if q, _ := t.processOn(i); q == nil {
			return 0, false
		}
		f := slices.IndexFunc(files[:], func(f procFile) bool { return f.name == name })
		if f <= 0 || !t.table.has(i.node, f) {
			return 0, true
		}
		return i.remote(f, 0), true
	case fileFD, fileFDInfo:
		number, err := strconv.ParseUint(name, 10, numberBits)
		return i.child(i.file(), uint32(number)), err == nil && strconv.FormatUint(number, 10) == name
	case fileNS:
		at := slices.Index(namespaces[:], name)
		return i.child(fileNS, uint32(max(at, 0))), at >= 0
	case fileTask:
		tid, ok := pidOf(name)
		return i.thread(tid, fileDir), ok
	}
	return 0, false
}

// found answers a lookup that led to n.
func (t *tree) found(r *fuse.Request, n uint64) {
	t.answers.expire(n)
	o, ok := t.object(n)
	if !ok {
		t.fail(r, unix.ENOENT)
		return
	}
	i := split(n)
	switch tid, file := i.task(); {
	case o.from != nil:
		if o.from.what == What_LINK { // the kernel keeps where it leads: a link for this caller alone
			n = i.remote(fileTold, 0)
		}
		w, _ := t.askerOf(r, n, o.from)
		if a := t.atHand(w, n); a != nil {
			t.foundThere(r, n, &o, a, a.lost)
			return
		}
		t.wait(r, func(ctx context.Context) {
			a, e := t.answer(ctx, r, n, o.from)
			t.foundThere(r, n, &o, a, e)
		})
	case i.kind == kindTask && file == fileDir && tid != i.pid: // is there such a thread?
		ask := &question{node: i.node, pid: i.pid, path: "task/" + pidName(tid) + "/comm", stranger: true}
		t.wait(r, func(ctx context.Context) {
			if _, e := t.answer(ctx, r, i.thread(tid, taskComm), ask); e != 0 {
				t.fail(r, e)
				return
			}
			t.entry(r, n, &o)
		})
	default:
		t.entry(r, n, &o)
	}
}

// foundThere answers a lookup that home was asked for: the size of a file is that
// of what is in it.
func (t *tree) foundThere(r *fuse.Request, n uint64, o *object, a *answer, e unix.Errno) {
	switch {
	case e != 0:
	case o.from.what == What_LINK:
		n, o.name, o.ttl = a.node, 0, attrTTL
		if strings.HasPrefix(o.from.path, "fd/") { // that directory is closed to others
			e = a.err
		}
	default:
		n = a.node
		if now, ok := t.object(n); ok {
			*o = now
		} else {
			e = unix.ENOENT
		}
	}
	if e != 0 {
		t.fail(r, e)
		return
	}
	t.entry(r, n, o)
}

func (t *tree) entry(r *fuse.Request, n uint64, o *object) {
	if o.remote {
		t.fresh.looked()
	}
	if split(n).isStat() {
		t.statEntry(r, n, o)
		return
	}
	r.Entry(o.entry(n))
}

// lookupRoot answers what a name means in /proc.
func (t *tree) lookupRoot(r *fuse.Request) {
	switch pid, ok := pidOf(r.Name); {
	case ok:
		t.lookupPID(r, pid)
	case r.Name == "self" || r.Name == "thread-self":
		t.noteClocks(r)
		t.lookupSelf(r)
	case r.Name == sysvName && !t.bound[r.Name] && t.sharesIPC(r.PID):
		t.found(r, sysvID)
	case r.Name == locksName && t.table.itself() != 0:
		t.found(r, t.newInfoID(locksPlace))
	case fixedName(r.Name) != 0:
		t.found(r, fixedName(r.Name))
	default:
		var st unix.Stat_t
		if err := unix.Fstatat(int(t.real.Fd()), r.Name, &st, unix.AT_SYMLINK_NOFOLLOW); err != nil &&
			!t.bound[r.Name] {
			r.Error(sys.Errno(err))
			return
		}
		t.found(r, t.staticID(r.Name))
	}
}

// fixedName is the node ID of what every /proc of ours has; 0: it is not one of those.
func fixedName(name string) uint64 {
	switch name {
	case pinned:
		return selfLinkID
	case pinned + "-thread":
		return threadSelfLinkID
	case ".local":
		return localID
	case "cluster":
		return clusterID
	case ".cluster":
		return farDirID
	}
	return 0
}

// lookupPID answers which process a PID is. What is known and fresh enough, and what
// is local, is told at once; else its node is asked.
func (t *tree) lookupPID(r *fuse.Request, pid id.PID) {
	unsure := t.unsure(pid) // first, because the outage may end
	own := t.transits.get(pid)
	n, node := t.process(pid)
	if own.GetState() == Transit_ARRIVING && t.transits.get(t.processOf(r.PID)).GetState() == Transit_ARRIVING {
		t.tellPID(r, pid, localPID(pid)) // the restore is opening the process's files, and must not wait for itself
		return
	} else if n == 0 && unsure {
		t.postpone(r)
		return
	}
	surrogate := false
	switch lives := t.table.lives(pid); {
	case n == 0 && !t.foreign(pid) && (lives != 0 || own != nil || t.table.inTransit(pid, nil)):
		t.wait(r, func(context.Context) { t.lookupUnknown(r, pid) })
		return
	case n == 0:
		node = pid.Home()
	case lives != 0 && lives != node: // it is a surrogate, or has moved on: more is known where its process lives
		node, surrogate = lives, true
	}
	polled, up := t.table.up(node)
	switch {
	case !up || n != 0 && !surrogate && time.Since(polled) < old:
		t.tellPID(r, pid, n)
	case n != 0:
		t.wait(r, func(context.Context) {
			t.fresh.refresh(detailWait, node)
			if n, _ := t.process(pid); n != 0 {
				t.tellPID(r, pid, n)
			} else { // it may have moved
				t.lookupUnknown(r, pid)
			}
		})
	default:
		t.wait(r, func(context.Context) { t.lookupUnknown(r, pid) })
	}
}

// unsure reports whether an outage may hide the process of a PID.
func (t *tree) unsure(pid id.PID) bool { return t.foreign(pid) && t.table.suspended(anyNode) }

// lookupUnknown answers the lookup of a remote PID that is not in the table. The process may be new, or live on
// another node than its home. If a node that may have it does not answer, the result is ETIMEDOUT, never ENOENT.
// Thread IDs of other nodes are not found.
func (t *tree) lookupUnknown(r *fuse.Request, pid id.PID) {
	began := time.Now()
	for nodes, first := []id.Node{pid.Home()}, true; ; nodes, first = t.table.nodes(), false {
		rep, e := t.ask(t.ctx, r, &question{node: pid.Home(), pid: pid, path: "status", stranger: true})
		if e == errOutage {
			t.postpone(r)
			return
		} else if e == 0 && string(proc.Field(rep.GetData(), "Tgid")) != pidName(pid) && !rep.GetMigrated() {
			r.Error(unix.ENOENT)
			return
		}
		last := !first && (e != 0 || time.Since(began) > publishWait)
		complete := t.fresh.enumerate(nodes...)
		n, inTransit := t.locate(pid)
		if n != 0 || complete && last && !inTransit {
			t.tellPID(r, pid, n)
			return
		}
		if !complete && t.lostContact(time.Now()) {
			t.postpone(r)
			return
		}
		if !complete || inTransit && time.Since(began) > maxPoll || retry.Pause(t.ctx, freshFor) != nil {
			r.Error(unix.ETIMEDOUT)
			return
		}
	}
}

func (t *tree) tellPID(r *fuse.Request, pid id.PID, n uint64) {
	if n == 0 {
		t.fail(r, unix.ENOENT)
		return
	}
	state := t.transits.get(pid).GetState()
	if n == localPID(pid) && state == Transit_LEFT {
		if now, _ := t.process(pid); now != n { // the commit has overtaken this lookup
			t.lookupPID(r, pid)
			return
		}
	}
	here := n == localPID(pid) || t.traces(r, pid)
	t.told(pid, here)
	if here {
		t.lookupHere(r, pid, state == Transit_FROZEN)
		return
	}
	t.found(r, n)
}

// process is the node ID of a process, 0 if there is none, and on which other
// node it lives.
func (t *tree) process(pid id.PID) (n uint64, node id.Node) {
	_, exists := t.object(localPID(pid))
	q, own := t.table.find(pid), t.transits.get(pid)
	if exists || own.GetState() == Transit_FROZEN {
		var here bool
		if q, here = t.place(pid, own); here {
			return localPID(pid), 0
		}
	}
	if q == nil {
		return 0, 0
	}
	return processID(q.node, pid).number(), q.node
}
