package procfs

import (
	"cmp"
	"context"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/fuse"
)

// writers is what user 0 needs to count as root when it writes, as far as the roles have it: what decides at home
// about a file that tunes a process of others.
const writers = 1<<unix.CAP_SYS_RESOURCE | 1<<unix.CAP_SYS_NICE | 1<<unix.CAP_SYS_ADMIN |
	1<<unix.CAP_DAC_OVERRIDE | 1<<unix.CAP_AUDIT_CONTROL

// setattr answers as proc(5) does: modes and owners are the kernel's, and O_TRUNC means nothing.
func (t *tree) setattr(r *fuse.Request) {
	i, set := split(r.Node), r.SetattrIn().Set
	if i.kind != kindRemote && !isGoto(i) || set&(fuse.SetMode|fuse.SetUID|fuse.SetGID) != 0 || set&fuse.SetSize == 0 {
		r.Error(unix.EPERM)
		return
	}
	t.getattr(r)
}

// write has the node of a process write to one of its files, with one write(2) in the name of who writes.
// It is not interrupted and not repeated: when the answer is lost, it is EIO, and nobody knows. It therefore
// checks for an outage first. delayed is when that check first delayed r, or zero.
func (t *tree) write(r *fuse.Request, delayed time.Time) {
	i := split(r.Node)
	here := isGoto(i)
	if here {
		i = split(processID(t.table.itself(), i.pid).remote(fileGoto, 0))
	}
	if i.kind != kindRemote || i.file() >= len(files) || !files[i.file()].writable() {
		t.wait(r, func(context.Context) { t.refuse(r) })
		return
	}
	if len(r.Input) == 0 {
		r.Count(0)
		return
	}
	t.wait(r, func(context.Context) {
		if t.delaysWrite(i.node, delayed) {
			since := cmp.Or(delayed, time.Now())
			t.postponeThen(r, func() { t.write(r, since) })
			return
		}
		if i.node != t.table.itself() && t.table.on(i.node, i.pid) == nil {
			r.Error(unix.ESRCH)
			return
		}
		name := files[i.file()].name
		req := &FetchRequest{Caller: t.lookAtCaller(r, 1<<unix.CAP_SYS_PTRACE|writers&t.ids.caps), Pid: int32(i.pid),
			Path: name, What: What_WRITE, Data: r.Input}
		rep, e := t.fetchOnce(t.ctx, i.node, req)
		t.answers.forget(i.node, i.pid, name)
		switch n := int(rep.GetWritten()); {
		case e != 0:
			r.Error(unix.EIO)
		case rep.GetErrno() != 0:
			r.Error(unix.Errno(rep.GetErrno()))
		case n == 0 || n > len(r.Input): // it never does that; a node of another version does not write at all
			r.Error(unix.EIO)
		default:
			r.Count(uint64(n))
		}
		// Only now: the kernel holds the pages while it waits for the answer. They have what was written,
		// which is not what is to be read.
		_ = t.conn.Invalidate(r.Node, true)
		if !here {
			t.fresh.refresh(detailWait, i.node)
		}
	})
}

// lockedTime is after how long a page that the kernel does not drop is taken to be locked.
const lockedTime = 250 * time.Millisecond

// refuse answers a write as for a file of proc(5) that has none. The kernel has copied the bytes into its page of the
// file, where some versions leave them for all readers, so that goes first. A page that it had not read yet is locked
// until the answer, and nobody reads it (fuse_fill_write_pages in fs/fuse/file.c).
func (t *tree) refuse(r *fuse.Request) {
	node, dropped := r.Node, make(chan struct{})
	go func() {
		defer close(dropped)
		_ = t.conn.Invalidate(node, true) // fails only when the mount is gone
	}()
	select {
	case <-dropped:
	case <-time.After(lockedTime):
	}
	r.Error(unix.EINVAL)
	<-dropped
}
