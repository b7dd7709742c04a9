package client

import (
	"fmt"
	"os"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/cfs/token"
	"ssi/internal/fuse"
	"ssi/internal/proc"
	"ssi/internal/sys"
)

// wbRequestBit is set in the request IDs of the write-back mount, and therefore in its file handles.
const wbRequestBit = 1 << 62

// writeBackMount is a hidden second FUSE mount that uses the kernel's write-back cache. Opens of a file that is
// modified in place pass through to its write-back inode, so read(2) and write(2) need no request. Names and
// attributes stay in the main mount, because with a write-back cache the kernel would not let the server change them.
type writeBackMount struct {
	conn   *fuse.Conn
	mount  *os.File
	inodes map[uint64]*inode // by the ID of the write-back inode, which is also its name
}

// wbMountTerms returns the FUSE options of the write-back mount. With AutoInvalData, each read(2) checks that the
// attributes are valid. Without HandleKillpriv, each write(2) would send a request.
func wbMountTerms() fuse.Terms {
	return fuse.Terms{MaxWrite: rpc.MaxData, Background: 1024,
		Flags: fuse.WritebackCache | fuse.AutoInvalData | fuse.HandleKillpriv}
}

func newWBMount(name string) (*writeBackMount, error) {
	conn, mount, err := fuse.Make(name, "cfs-data", unix.MOUNT_ATTR_NOATIME|unix.MOUNT_ATTR_NOSUID, wbMountTerms())
	if err != nil {
		return nil, err
	}
	return &writeBackMount{conn, mount, map[uint64]*inode{}}, nil
}

// path returns the path of a write-back inode. The client never opens it for I/O: if killed, the client would wait for
// itself in close(2).
func (s *writeBackMount) path(wb *writeBackInode) string {
	return fmt.Sprintf("/proc/self/fd/%d/%d", s.mount.Fd(), wb.id)
}

// registerBacking registers a write-back inode as a backing file of the main mount. The kernel accesses it with this
// thread's credentials. Dropping CAP_FSETID makes the kernel write through while the inode is set-user-ID; see wbAttr.
// The caller must close f, an O_PATH descriptor for the inode, even after an error.
func (s *writeBackMount) registerBacking(conn *fuse.Conn, wb *writeBackInode) (backing int32, f *os.File, err error) {
	if f, err = os.OpenFile(s.path(wb), unix.O_PATH, 0); err != nil {
		return 0, nil, err
	}
	err = sys.Without(unix.CAP_FSETID, func() (err error) {
		backing, err = conn.Back(f)
		return err
	})
	return backing, f, err
}

// handleWBMount answers a request of the write-back mount.
func (c *Client) handleWBMount(r *fuse.Request) {
	if r.Op != fuse.Retrieved {
		r.Unique |= wbRequestBit
	}
	c.handle(r)
}

func (q *request) onWBMount() bool { return q.Unique&wbRequestBit != 0 }

// atIOBarrier reports whether the request is the Getattr that precedes read(2) and write(2) while the I/O barrier of a
// write-back inode is closed.
func (q *request) atIOBarrier() bool {
	return q.onWBMount() && q.Op == fuse.Getattr && q.GetattrIn().Open
}

// answerWBMount is like answer, for the write-back mount. Requests caused by the client itself never wait.
func (q *request) answerWBMount() unix.Errno {
	id := q.Node
	if q.Op == fuse.Lookup {
		id, _ = strconv.ParseUint(q.Name, 10, 64) // 0 on error, which is not a valid ID
	}
	n := q.wbMount.inodes[id]
	switch {
	case q.Op == fuse.Getattr && id == fuse.Root:
		q.Attr(&fuse.Attr{Mode: unix.S_IFDIR | 0o700, Nlink: 2}, forever)
		return 0
	case q.Op == fuse.Getxattr, q.Op == fuse.Flush:
		return unix.ENOSYS
	case n == nil || q.Op != fuse.Lookup && (n.wb == nil || n.wb.id != id):
		return unix.ENOENT
	}
	switch q.Op {
	case fuse.Lookup:
		q.Entry(&fuse.Entry{Node: id, EntryTTL: forever, Attr: q.wbAttr(n)})
	case fuse.Getattr, fuse.Setattr:
		if q.atIOBarrier() {
			return q.passIOBarrier(n)
		}
		a := q.wbAttr(n)
		if q.Op == fuse.Setattr && q.SetattrIn().Set&fuse.SetSize != 0 {
			a.Size = q.SetattrIn().Size
		}
		q.answerWBAttr(n, a)
	case fuse.Open:
		o := q.addOpen(n, q.Unique, q.OpenIn().Flags)
		q.saveOpen(o)
		q.linkWBOpen(n.wb, o)
		q.Opened(fuse.Opened{Handle: q.Unique, How: fuse.OpenKeepCache})
	case fuse.Release:
		return q.release(n)
	case fuse.Read:
		return q.read(n)
	case fuse.Write:
		return q.writeWB(n)
	case fuse.Fsync:
		return q.fsync(n, q.CloseIn().Handle, q.CloseIn().Flags)
	default:
		return unix.ENOSYS
	}
	return 0
}

// passIOBarrier lets a read(2) or write(2) on a write-back inode proceed, and opens the barrier for later calls.
func (q *request) passIOBarrier(n *inode) unix.Errno {
	e := q.checkOpenFile(q.GetattrIn().Handle)
	if e == 0 {
		e = q.holdData(n, token.Read)
	}
	if e == 0 {
		e = q.deferOversizedRead(n)
	}
	if e == 0 {
		e = q.syncWBSize(n)
	}
	if e != 0 {
		return e
	}
	n.hasPages, n.wb.barrierOpen, n.wb.admitted = true, !n.revoking, n.wb.admitted+1
	if q.noteReader(n); q.wbAttrTTL(n) > 0 {
		n.trackedFrom = time.Time{}
	}
	if n.writers > 0 {
		q.writeBackLater(n)
	}
	q.answerWBAttr(n, q.wbAttr(n))
	return 0
}

// answerWBAttr answers with the attributes of a write-back inode, which opens or closes its I/O barrier.
func (q *request) answerWBAttr(n *inode, a fuse.Attr) {
	ttl := q.wbAttrTTL(n)
	if ttl <= 0 {
		a.Mode |= barrierClosedBit
	}
	q.Attr(&a, ttl)
}

func (q *request) writeWB(n *inode) unix.Errno {
	wb, in := n.wb, q.IO()
	end := in.Offset + uint64(in.Size)
	if in.How&fuse.WriteCache != 0 {
		wb.size = max(wb.size, end)
		return q.write(n)
	}
	if end > wb.size { // the write may be short
		wb.size = unknownSize
	}
	q.loadCredentials()
	return q.write(n)
}

// writesThrough reports whether each write(2) to a write-back inode must send a request: because it may fail, because
// it may have to clear set-ID bits, or because other nodes use the file.
func (c *Client) writesThrough(n *inode) bool {
	return c.credit == 0 || c.leaseEnding || n.traits&rpc.Unusual != 0 || n.attr.Mode&setID != 0 ||
		n.others&rpc.Open != 0 || n.revoking || n.token != token.Write
}

// wbAttr returns the attributes of a write-back inode. The kernel accepts the size only for a new or truncated inode.
// It does not buffer writes to a set-user-ID file (fuse_cache_write_iter in fs/fuse/file.c).
func (c *Client) wbAttr(n *inode) fuse.Attr {
	a := fuse.Attr{Size: n.attr.Size, Mode: unix.S_IFREG | 0o600, Nlink: 1}
	if c.writesThrough(n) {
		a.Mode |= unix.S_ISUID
	} else if n.wb != nil {
		n.wb.buffered = true
	}
	return a
}

// wbAttrTTL returns the attribute timeout of a write-back inode, which is how long its I/O barrier stays open.
func (c *Client) wbAttrTTL(n *inode) time.Duration {
	if wb := n.wb; !wb.barrierOpen || !wb.sizeSynced || wb.oversized || wb.locksLost || c.fenced ||
		n.writers > 0 && c.writesThrough(n) {
		return 0
	}
	return c.leaseLeft()
}

// loadCredentials sets the request's UID and GID to those of the writing thread. The request arrives with the client's
// own credentials; see registerBacking.
func (q *request) loadCredentials() {
	status, _ := sys.ReadProcess(q.proc, int(q.PID), "status", make([]byte, 4096)) // on error the IDs stay root's
	for name, id := range map[string]*uint32{"Uid": &q.UID, "Gid": &q.GID} {
		var other uint32
		_, _ = fmt.Sscan(string(proc.Field(status, name)), &other, &other, &other, id)
	}
}
