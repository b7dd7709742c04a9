package devshm

import (
	"runtime"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/fuse"
	"ssi/internal/proc"
)

// A file loses its set-group-ID bit when a user outside its group changes it (setattr_should_drop_sgid in fs/attr.c).
// FUSE clears the bit only if the group can execute the file, so the caller's node handles the other case.

// losesSetGID reports whether a file has the set-group-ID bit and the caller may not keep it.
func (q request) losesSetGID(a *Attr) bool {
	if a.GetMode()&unix.S_ISGID == 0 || a.GetGid() == q.GID {
		return false
	}
	who, err := proc.IdentityOf(int(q.PID))
	return err != nil || who.Caps&(1<<unix.CAP_FSETID) == 0 && !slices.Contains(who.Groups, a.GetGid())
}

func (q request) stat(node uint64) (*Attr, error) {
	reply, err := q.do(homeOf(node), &Request{Op: uint32(fuse.Getattr), Node: node})
	return reply.GetAttr(), err
}

// dropSetGID clears the bit of a file that the caller has changed, unless the caller may keep it. a may be nil.
func (q request) dropSetGID(a *Attr) error {
	if !q.losesSetGID(a) {
		return nil
	}
	_, err := q.do(homeOf(a.GetNode()), &Request{Op: uint32(fuse.Setattr), Node: a.GetNode(), Flags: fuse.SetMode,
		Attr: &Attr{Mode: a.GetMode() &^ unix.S_ISGID}})
	return err
}

// adjustSetGID makes a Setattr for truncate(2) or chown(2) clear the bit, unless the caller may keep it.
func (q request) adjustSetGID(r *Request) error {
	if r.GetFlags() != 0 && r.GetFlags()&(fuse.SetSize|fuse.SetUID|fuse.SetGID) == 0 {
		return nil
	}
	a, err := q.stat(q.Node)
	if err != nil || a.GetMode()&unix.S_IFMT == unix.S_IFDIR || !q.losesSetGID(a) {
		return err
	}
	// An empty request is chown(-1, -1), for which the kernel has checked no permission, or precedes a change of data.
	if r.GetFlags() == 0 && a.GetUid() != q.UID {
		if q.inChown() {
			return unix.EPERM
		}
		return nil
	}
	if r.GetFlags()&fuse.SetMode == 0 {
		r.Flags, r.Attr.Mode = r.GetFlags()|fuse.SetMode, a.GetMode()
	}
	r.Attr.Mode &^= unix.S_ISGID
	return nil
}

func (q request) inChown() bool {
	calls := map[int]int{unix.SYS_FCHOWN: 0, unix.SYS_FCHOWNAT: 0}
	if runtime.GOARCH == "amd64" { // arm64 lacks these calls
		const sysChown, sysLchown = 92, 94
		calls[sysChown], calls[sysLchown] = 0, 0
	}
	_, is := q.argument(calls)
	return is
}
