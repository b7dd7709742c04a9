package procfs

import (
	"context"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/fuse"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/usage"
)

// The kernel's stat of a process that has migrated here lacks its start time and its earlier CPU time. A caller that
// opens PID/stat or self/stat of such a process is led through a directory of this file system to a corrected copy of
// its own. A caller that starts at a descriptor of the kernel's directory gets the kernel's file.

// hasMigrated reports whether a local process has run elsewhere, so that the kernel's stat needs a correction.
func hasMigrated(pid id.PID) bool {
	if !usage.Concerns(int(pid)) {
		return false
	}
	more, _ := usage.Uncounted(int(pid))
	return more.Age/usage.Tick != 0 || more.Own.User+more.Own.System >= usage.Tick
}

// namesMigrated is hasMigrated for a name in /proc.
func (t *tree) namesMigrated(r *fuse.Request, name string) bool {
	pid, _ := pidOf(name)
	if name == "self" {
		pid = t.threads.process(r.PID, t.processOf)
	}
	return pid != 0 && hasMigrated(pid)
}

func isCorrected(i ident) bool { return i.kind == kindRemote && i.file() == fileCorrected }

// serveCorrected answers the lookup of a corrected stat, or a request for its attributes or content. n is its node ID,
// which has no serial number yet in a lookup. Like the kernel's file, it changes only when it is read from the start.
func (t *tree) serveCorrected(r *fuse.Request, n uint64) {
	if a := t.answers.get(n); a != nil && (r.Op == fuse.Read || !t.readsFromStart(r)) {
		t.replyCorrected(r, a)
		return
	}
	// The read waits while the process is in execve(2). That is rare, so it is better to risk it here than to fail.
	if !t.tryWait(r, func(context.Context) { t.readCorrected(r, n) }) {
		t.readCorrected(r, n)
	}
}

// readCorrected answers r from a new copy.
func (t *tree) readCorrected(r *fuse.Request, n uint64) {
	pid := split(n).pid
	stat, err := t.readAsCaller(r, pid, pidName(pid)+"/"+files[fileStat].name)
	if err != nil && r.Op == fuse.Lookup {
		r.Error(unix.ENOENT)
		return
	} else if err != nil {
		r.Error(unix.ESRCH)
		return
	}
	more, _ := usage.Uncounted(int(pid))
	a := &answer{node: n, data: correctStat(stat, more, t.clocks.offsetOf(r.PID)), at: time.Now(),
		asker: asker{question: question{pid: pid, path: files[fileStat].name}, tid: r.PID}}
	t.answers.add(a)
	t.replyCorrected(r, a)
}

// correctStat is withUsage for a reader whose boot clock is ahead by offset ticks.
func correctStat(stat []byte, more usage.Account, offset int64) []byte {
	earlier := min(int64(more.Age/usage.Tick)-offset, statField(stat, statStart))
	more.Age = time.Duration(earlier) * usage.Tick
	return withUsage(stat, more)
}

// replyCorrected answers r from a copy. The kernel must ask for the attributes before each read.
func (t *tree) replyCorrected(r *fuse.Request, a *answer) {
	owner, _ := t.here(ident{pid: a.asker.pid, rest: hereDir}) // root if the process has exited
	o := object{attr: fuse.Attr{Mode: open, Nlink: 1, Mtime: a.at, UID: owner.attr.UID, GID: owner.attr.GID}}
	o.give(a.data)
	switch e := o.entry(a.node); r.Op {
	case fuse.Lookup:
		r.Entry(e)
	case fuse.Getattr:
		r.Attr(&e.Attr, 0)
	default:
		r.Content(a.data)
	}
}

// readsFromStart reports whether the caller of r may be reading a file at offset 0.
func (t *tree) readsFromStart(r *fuse.Request) bool {
	const x86 = 1 << 16 // added to the numbers of i386
	call := proc.ParseSyscall(t.syscallOf(r))
	nr, i386 := call.Nr, call.SP>>32 == 0
	if _, namesFile := pathCalls(uint64(nr), i386); namesFile {
		return false
	} else if i386 {
		nr += x86
	}
	switch nr {
	case 0, 19, x86 + 3, x86 + 145: // read, readv
		info, err := readIn(t.real, fmt.Sprintf("%d/fdinfo/%d", r.PID, int32(call.Args[0])))
		return err != nil || string(proc.Field(info, "pos")) == "0"
	case 17, 295, x86 + 180, x86 + 333: // pread64, preadv
		return call.Args[3] == 0
	}
	return true
}

// readAsCaller reads a file of a local process with the rights of the caller of r.
func (t *tree) readAsCaller(r *fuse.Request, pid id.PID, path string) (text []byte, err error) {
	c := t.callerOf(r)
	who := sys.Credentials{UID: c.GetUid(), GID: c.GetGid(), Groups: c.GetGroups()}
	if t.processOf(r.PID) == pid { // it may read its own even if it is not dumpable
		who = sys.Credentials{}
	}
	err = sys.As(who, func() (err error) {
		text, err = readIn(t.real, path)
		return err
	})
	return text, err
}
