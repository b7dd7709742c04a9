package client

import (
	"bytes"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/fuse"
	"ssi/internal/sys"
)

// The maximum number of cached replies per file, and the maximum size of each in bytes.
const maxXattrs, maxXattrSize = 16, 1024

// xattr is an answer to Getxattr or, for the name "", to Listxattr.
type xattr struct {
	value []byte
	errno unix.Errno
}

func (q *request) getxattr(n *inode) unix.Errno {
	if q.isHomeXattr(n) {
		return q.answerHomeXattr(n)
	} else if q.Name == sys.CFSFlushEvents {
		return q.flushEvents()
	}
	r := &rpc.Request{Op: rpc.Getxattr, File: n.handle, Name: q.Name}
	x := xattr{errno: unix.ENODATA}
	if q.Op == fuse.Listxattr {
		r.Op, x.errno = rpc.Listxattr, 0
	}
	if e := q.hold(n, token.Read); e != 0 && !n.gone {
		return e
	}
	if cached, ok := n.xattrs[q.Name]; ok {
		x = cached
	} else if n.traits&rpc.HasXattrs != 0 && !n.gone {
		generation := n.generation
		reply, e := q.call(r, nil)
		if e != 0 && e != unix.ENODATA {
			return e
		}
		x = (xattr{reply.Data, e})
		if generation == n.generation && len(n.xattrs) < maxXattrs && len(x.value) <= maxXattrSize {
			if n.xattrs == nil {
				n.xattrs = map[string]xattr{}
			}
			n.xattrs[q.Name] = x
		}
	}
	if q.Op == fuse.Listxattr && q.UID != 0 { // xattr(7)
		names := bytes.SplitAfter(x.value, []byte{0})
		x.value = bytes.Join(slices.DeleteFunc(names, func(name []byte) bool {
			return bytes.HasPrefix(name, []byte("trusted."))
		}), nil)
	}
	// The kernel keeps an ACL until it is invalidated.
	n.kernelAttr = n.token != token.None
	if x.errno == 0 {
		q.Xattr(x.value)
	}
	return x.errno
}

func (q *request) setxattr(n *inode) unix.Errno {
	if q.isLocking(n) {
		return unix.ENODATA
	} else if q.isHomeXattr(n) {
		return q.answerHomeXattr(n)
	}
	if ch := q.takePriorChange(); ch != nil {
		return q.await(ch)
	}
	if e := q.writeBack(n); e != 0 { // a later write-back would remove file capabilities
		return e
	}
	if e := q.hold(n, token.Write); e != 0 {
		return e
	}
	if e := q.awaitLogSpace(len(q.Input)); e != 0 {
		return e
	}
	sticky := n.dir != nil && n.attr.Mode&unix.S_ISVTX != 0 // xattr_permission in fs/xattr.c
	if (strings.HasPrefix(q.Name, "system.") || sticky && strings.HasPrefix(q.Name, "user.")) && !q.owns(n) {
		return unix.EPERM
	}
	oldOwner := n.ownership()
	r := &rpc.Request{Op: rpc.Removexattr, File: n.handle, Name: q.Name, UID: q.UID}
	if q.Op == fuse.Setxattr {
		in := q.XattrIn()
		r.Op, r.Data, r.Flags = rpc.Setxattr, q.Input, in.Flags
		n.traits |= rpc.HasXattrs
		if q.Name == "system.posix_acl_default" {
			n.traits |= rpc.Unusual
		}
		if in.KillSGID && q.Name == "system.posix_acl_access" {
			q.chmod(n, n.attr.Mode&^unix.S_ISGID)
		}
	}
	q.dropCaches(n)
	if _, e := q.submit(r, false); e != 0 {
		return e
	}
	return q.publishOwnership(n, &oldOwner)
}

// chmod clears mode bits of a file ahead of the request's main change.
func (q *request) chmod(n *inode, mode uint32) {
	if mode != n.attr.Mode {
		q.record(&rpc.Request{Op: rpc.Setattr, File: n.handle, Flags: rpc.SetMode, Mode: mode}, false)
		n.attr.Mode = mode
		q.invalidateAttr(n)
	}
}
