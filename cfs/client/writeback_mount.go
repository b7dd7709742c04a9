package client

import (
	"errors"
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

// secondBit is in the numbers of the second mount's requests, and so in the handles of its open files.
const wbRequestBit = 1 << 62

// second is the second mount: a file system that no user sees, with the kernel's write-back cache. The opens of a file
// that is changed in place pass through to its twin there, so that read(2) and write(2) need no request. The first
// mount keeps names and attributes, which the kernel would not let the server change under a write-back cache.
type writeBackMount struct {
	conn   *fuse.Conn
	mount  *os.File
	inodes map[uint64]*inode // by the IDs of their twins, which are also their names
}

// secondTerms: with AutoInvalData each read(2) looks whether the attributes are valid; without HandleKillpriv each
// write(2) would ask.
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

// path is that of a twin. The client never opens one: a process that is killed would wait in close(2) for itself.
func (s *writeBackMount) path(wb *writeBackInode) string {
	return fmt.Sprintf("/proc/self/fd/%d/%d", s.mount.Fd(), wb.id)
}

// back registers a twin with the first mount. The kernel works on it with the rights of this thread, and for who lacks
// CAP_FSETID it writes through a file that is set-user-ID: see twinAttr.
func (s *writeBackMount) registerBacking(mainConn *fuse.Conn, wb *writeBackInode) (backing int32, err error) {
	f, err := os.OpenFile(s.path(wb), unix.O_PATH, 0)
	if err != nil {
		return 0, err
	}
	err = sys.Without(unix.CAP_FSETID, func() (err error) {
		backing, err = mainConn.Back(f)
		return err
	})
	return backing, errors.Join(err, f.Close())
}

// handleSecond answers a request of the second mount.
func (c *Client) handleWBMount(r *fuse.Request) {
	if r.Op != fuse.Retrieved {
		r.Unique |= wbRequestBit
	}
	c.handle(r)
}

func (q *request) onWBMount() bool { return q.Unique&wbRequestBit != 0 }

// atGate reports whether the request is that which comes before read(2) and write(2) while a twin is closed.
func (q *request) atIOBarrier() bool {
	return q.onWBMount() && q.Op == fuse.Getattr && q.GetattrIn().Open
}

// answerSecond is answer for the second mount. What the client causes itself waits for nothing.
func (q *request) answerWBMount() unix.Errno {
	id := q.Node
	if q.Op == fuse.Lookup {
		id, _ = strconv.ParseUint(q.Name, 10, 64) // 0 is no twin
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
		q.Attr(&a, q.wbAttrTTL(n))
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

// enter lets a read(2) or write(2) of a twin go on, and opens the gate for those that follow.
func (q *request) passIOBarrier(n *inode) unix.Errno {
	e := q.checkOpenFile(q.GetattrIn().Handle)
	if e == 0 {
		e = q.holdData(n, token.Read)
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
	a := q.wbAttr(n)
	q.Attr(&a, q.wbAttrTTL(n))
	return 0
}

func (q *request) writeWB(n *inode) unix.Errno {
	wb, in := n.wb, q.IO()
	end := in.Offset + uint64(in.Size)
	if in.How&fuse.WriteCache != 0 {
		wb.size = max(wb.size, end)
		return q.write(n)
	}
	if end > wb.size { // it may fail in part
		wb.size = unknownSize
	}
	q.loadCredentials()
	return q.write(n)
}

// writesThrough reports whether each write(2) of a twin must come as a request: for an error that it may get, for
// bits that it may have to clear, or because other nodes use the file.
func (c *Client) writesThrough(n *inode) bool {
	return c.credit == 0 || n.traits&rpc.Unusual != 0 || n.attr.Mode&setID != 0 ||
		n.others&rpc.Open != 0 || n.revoking || n.token != token.Write
}

// twinAttr is the attributes of a twin. The kernel takes the size only when it is new, or truncated; and it does not
// keep what is written to a file that is set-user-ID (fuse_cache_write_iter in fs/fuse/file.c).
func (c *Client) wbAttr(n *inode) fuse.Attr {
	a := fuse.Attr{Size: n.attr.Size, Mode: unix.S_IFREG | 0o600, Nlink: 1}
	if c.writesThrough(n) {
		a.Mode |= unix.S_ISUID
	} else if n.wb != nil {
		n.wb.buffered = true
	}
	return a
}

// twinTTL is for how long the gate of a twin is open.
func (c *Client) wbAttrTTL(n *inode) time.Duration {
	if wb := n.wb; !wb.barrierOpen || !wb.sizeSynced || wb.locksLost || c.fenced || n.writers > 0 && c.writesThrough(n) {
		return 0
	}
	return c.leaseLeft()
}

// identify finds out who writes. The request itself has the user of the client: see back.
func (q *request) loadCredentials() {
	status, _ := sys.ReadProcess(q.proc, int(q.PID), "status", make([]byte, 4096)) // else it stays root
	for name, id := range map[string]*uint32{"Uid": &q.UID, "Gid": &q.GID} {
		var other uint32
		_, _ = fmt.Sscan(string(proc.Field(status, name)), &other, &other, &other, id)
	}
}
