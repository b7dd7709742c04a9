package procfs

import (
	"bytes"
	"context"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/fuse"
)

// complete calls f with what n stands for and its content. A file that was read
// for somebody and dropped since, or that a server before this one read, is read again,
// in the name of who asks now.
func (t *tree) complete(r *fuse.Request, gone unix.Errno, f func(o *object)) {
	o, ok := t.object(r.Node)
	if ok && o.remote {
		t.fresh.looked()
	}
	switch {
	case !ok:
		t.fail(r, gone)
	case o.from == nil || o.from.what != What_READ:
		f(&o)
	default:
		t.wait(r, func(ctx context.Context) {
			_, e := t.answer(ctx, r, t.clocks.unshifted(r.Node), o.from)
			if e != 0 {
				t.fail(r, e)
				return
			}
			if o, ok = t.object(r.Node); !ok || o.from != nil {
				t.fail(r, gone)
				return
			}
			f(&o)
		})
	}
}

func (t *tree) getattr(r *fuse.Request) {
	if i := split(r.Node); r.Node == localPID(i.pid) && t.stops(r, pidName(i.pid)) {
		r.Error(unix.ESTALE) // it is a directory for this caller, who looks it up again: see here.go
		return
	}
	if split(r.Node).isStat() && t.clocks.mixed.Load() && t.clocks.offsetOf(r.PID) != 0 {
		r.Error(unix.ESTALE) // the caller looks it up again, and gets its own: see clocks.go
		return
	}
	t.complete(r, unix.ENOENT, func(o *object) {
		o.attr.Ino = inodeNumber(r.Node)
		r.Attr(&o.attr, o.ttl)
	})
}

func (t *tree) read(r *fuse.Request) {
	t.complete(r, unix.ESRCH, func(o *object) {
		if o.err != 0 {
			r.Error(o.err)
			return
		}
		r.Content(o.content)
	})
}

// readlink answers where a link leads. Where a link of a process elsewhere leads
// is asked in the name of the caller, each time.
func (t *tree) readlink(r *fuse.Request) {
	if i := split(r.Node); r.Node == localPID(i.pid) {
		r.Data([]byte(".local/" + pidName(i.pid)))
		return
	}
	o, ok := t.object(r.Node)
	switch {
	case !ok && (split(r.Node).kind == kindRemote || split(r.Node).kind == kindFixed):
		r.Error(unix.ESTALE) // it was told long ago, or by another version: the caller looks it up again
	case !ok:
		t.fail(r, unix.ENOENT)
	case o.err != 0:
		r.Error(o.err)
	case isSelf(split(r.Node)):
		t.sure(r, split(r.Node).pid, func() { r.Data(o.content) })
	case bytes.HasPrefix(o.content, []byte(api.DevicesDir+"/")) && devicesToCome():
		t.wait(r, func(ctx context.Context) {
			AwaitDevices(ctx)
			r.Data(o.content)
		})
	case o.from == nil:
		r.Data(o.content)
	default:
		t.wait(r, func(ctx context.Context) {
			a, e := t.answer(ctx, r, r.Node, o.from)
			if e == 0 {
				e = a.err
			}
			if e != 0 {
				t.fail(r, e)
				return
			}
			r.Data(a.data)
		})
	}
}
