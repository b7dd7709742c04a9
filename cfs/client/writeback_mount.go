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
const secondBit = 1 << 62

// second is the second mount: a file system that no user sees, with the kernel's write-back cache. The opens of a file
// that is changed in place pass through to its twin there, so that read(2) and write(2) need no request. The first
// mount keeps names and attributes, which the kernel would not let the server change under a write-back cache.
type second struct {
	conn  *fuse.Conn
	mount *os.File
	nodes map[uint64]*node // by the IDs of their twins, which are also their names
}

// secondTerms: with AutoInvalData each read(2) looks whether the attributes are valid; without HandleKillpriv each
// write(2) would ask.
func secondTerms() fuse.Terms {
	return fuse.Terms{MaxWrite: rpc.MaxData, Background: 1024,
		Flags: fuse.WritebackCache | fuse.AutoInvalData | fuse.HandleKillpriv}
}

func makeSecond(name string) (*second, error) {
	conn, mount, err := fuse.Make(name, "cfs-data", unix.MOUNT_ATTR_NOATIME|unix.MOUNT_ATTR_NOSUID, secondTerms())
	if err != nil {
		return nil, err
	}
	return &second{conn, mount, map[uint64]*node{}}, nil
}

// path is that of a twin. The client never opens one: a process that is killed would wait in close(2) for itself.
func (s *second) path(t *twin) string {
	return fmt.Sprintf("/proc/self/fd/%d/%d", s.mount.Fd(), t.id)
}

// back registers a twin with the first mount. The kernel works on it with the rights of this thread, and for who lacks
// CAP_FSETID it writes through a file that is set-user-ID: see twinAttr.
func (s *second) back(first *fuse.Conn, t *twin) (backing int32, err error) {
	f, err := os.OpenFile(s.path(t), unix.O_PATH, 0)
	if err != nil {
		return 0, err
	}
	err = sys.Without(unix.CAP_FSETID, func() (err error) {
		backing, err = first.Back(f)
		return err
	})
	return backing, errors.Join(err, f.Close())
}

// handleSecond answers a request of the second mount.
func (c *Client) handleSecond(r *fuse.Request) {
	if r.Op != fuse.Retrieved {
		r.Unique |= secondBit
	}
	c.handle(r)
}

func (q *request) onSecond() bool { return q.Unique&secondBit != 0 }

// atGate reports whether the request is that which comes before read(2) and write(2) while a twin is closed.
func (q *request) atGate() bool { return q.onSecond() && q.Op == fuse.Getattr && q.GetattrIn().Open }

// answerSecond is answer for the second mount. What the client causes itself waits for nothing.
func (q *request) answerSecond() unix.Errno {
	id := q.Node
	if q.Op == fuse.Lookup {
		id, _ = strconv.ParseUint(q.Name, 10, 64) // 0 is no twin
	}
	n := q.second.nodes[id]
	switch {
	case q.Op == fuse.Getattr && id == fuse.Root:
		q.Attr(&fuse.Attr{Mode: unix.S_IFDIR | 0o700, Nlink: 2}, forever)
		return 0
	case q.Op == fuse.Getxattr, q.Op == fuse.Flush:
		return unix.ENOSYS
	case n == nil || q.Op != fuse.Lookup && (n.twin == nil || n.twin.id != id):
		return unix.ENOENT
	}
	switch q.Op {
	case fuse.Lookup:
		q.Entry(&fuse.Entry{Node: id, EntryTTL: forever, Attr: q.twinAttr(n)})
	case fuse.Getattr, fuse.Setattr:
		if q.atGate() {
			return q.enter(n)
		}
		a := q.twinAttr(n)
		if q.Op == fuse.Setattr && q.SetattrIn().Set&fuse.SetSize != 0 {
			a.Size = q.SetattrIn().Size
		}
		q.Attr(&a, q.twinTTL(n))
	case fuse.Open:
		o := q.addOpen(n, q.Unique, q.OpenIn().Flags)
		q.keepOpen(o)
		q.pair(n.twin, o)
		q.Opened(fuse.Opened{Handle: q.Unique, How: fuse.OpenKeepCache})
	case fuse.Release:
		return q.release(n)
	case fuse.Read:
		return q.read(n)
	case fuse.Write:
		return q.writeTwin(n)
	case fuse.Fsync:
		return q.fsync(n, q.CloseIn().Handle, q.CloseIn().Flags)
	default:
		return unix.ENOSYS
	}
	return 0
}

// enter lets a read(2) or write(2) of a twin go on, and opens the gate for those that follow.
func (q *request) enter(n *node) unix.Errno {
	e := q.usable(q.GetattrIn().Handle)
	if e == 0 {
		e = q.holdData(n, token.Read)
	}
	if e == 0 {
		e = q.fit(n)
	}
	if e != 0 {
		return e
	}
	n.paged, n.twin.open, n.twin.entries = true, !n.revoking, n.twin.entries+1
	if q.noteReader(n); q.twinTTL(n) > 0 {
		n.trackedFrom = time.Time{}
	}
	if n.writers > 0 {
		q.writeBackLater(n)
	}
	a := q.twinAttr(n)
	q.Attr(&a, q.twinTTL(n))
	return 0
}

func (q *request) writeTwin(n *node) unix.Errno {
	t, in := n.twin, q.IO()
	end := in.Offset + uint64(in.Size)
	if in.How&fuse.WriteCache != 0 {
		t.size = max(t.size, end)
		return q.write(n)
	}
	if end > t.size { // it may fail in part
		t.size = unknownSize
	}
	q.identify()
	return q.write(n)
}

// writesThrough reports whether each write(2) of a twin must come as a request: for an error that it may get, for
// bits that it may have to clear, or because other nodes use the file.
func (c *Client) writesThrough(n *node) bool {
	return c.credit == 0 || n.traits&rpc.Unusual != 0 || n.attr.Mode&setID != 0 ||
		n.others&rpc.Open != 0 || n.revoking || n.token != token.Write
}

// twinAttr is the attributes of a twin. The kernel takes the size only when it is new, or truncated; and it does not
// keep what is written to a file that is set-user-ID (fuse_cache_write_iter in fs/fuse/file.c).
func (c *Client) twinAttr(n *node) fuse.Attr {
	a := fuse.Attr{Size: n.attr.Size, Mode: unix.S_IFREG | 0o600, Nlink: 1}
	if c.writesThrough(n) {
		a.Mode |= unix.S_ISUID
	} else if n.twin != nil {
		n.twin.buffered = true
	}
	return a
}

// twinTTL is for how long the gate of a twin is open.
func (c *Client) twinTTL(n *node) time.Duration {
	if t := n.twin; !t.open || !t.fitted || t.broken || c.fenced || n.writers > 0 && c.writesThrough(n) {
		return 0
	}
	return c.leaseLeft()
}

// identify finds out who writes. The request itself has the user of the client: see back.
func (q *request) identify() {
	status, _ := sys.ReadProcess(q.proc, int(q.PID), "status", make([]byte, 4096)) // else it stays root
	for name, id := range map[string]*uint32{"Uid": &q.UID, "Gid": &q.GID} {
		var other uint32
		_, _ = fmt.Sscan(string(proc.Field(status, name)), &other, &other, &other, id)
	}
}
