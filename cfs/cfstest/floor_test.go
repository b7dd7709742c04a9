package cfstest_test

import (
	"context"
	"maps"
	"slices"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/internal/fuse"
	"ssi/internal/testkit"
)

const (
	// floorTTL lets the kernel cache everything for the whole measurement.
	floorTTL = 24 * time.Hour
	// maxFloorData is how much of a file is kept. No workload reads further.
	maxFloorData = 8 << 20
)

// floorFS is the least that a FUSE daemon can do for the workloads. It makes the kernel send the same requests as CFS
// does, and answers them from memory. It has no server, grants every lock and syncs nothing.
type floorFS struct {
	conn  *fuse.Conn
	nodes []*floorNode // by node ID
}

type floorNode struct {
	attr    fuse.Attr
	data    []byte
	cached  bool // the page cache has data
	names   map[string]*floorNode
	listing []string // the names when the last listing began
}

// overFloor mounts a floorFS.
func overFloor(t *testing.T, nodes int) site {
	conn, mount, err := fuse.Make("floor", "floor", 0, fuse.Terms{MaxWrite: rpc.MaxData, Background: 1024,
		Flags: fuse.PosixLocks | fuse.FlockLocks | fuse.ExplicitInvalData | fuse.HandleKillpriv | fuse.MapDirect})
	testkit.Must(t, err)
	defer mount.Close()
	fs, point := &floorFS{conn: conn, nodes: make([]*floorNode, fuse.Root)}, t.TempDir()
	fs.add(unix.S_IFDIR | 0o755)
	conn.Forgotten = func(id, _ uint64) {
		if n := fs.nodes[id]; n.attr.Nlink == 0 {
			n.data = nil
		}
	}
	ctx, stop := context.WithCancel(context.Background())
	var daemon errgroup.Group
	daemon.Go(func() error { return conn.ServeInline(ctx, fs.handle, func() {}) })
	t.Cleanup(func() {
		unix.Unmount(point, unix.MNT_DETACH)
		stop()
		testkit.Must(t, daemon.Wait())
		conn.Close()
	})
	testkit.Must(t, unix.MoveMount(int(mount.Fd()), "", unix.AT_FDCWD, point, unix.MOVE_MOUNT_F_EMPTY_PATH))
	return sameDir("floor", point, nodes)
}

func (fs *floorFS) add(mode uint32) *floorNode {
	n := &floorNode{attr: fuse.Attr{Ino: uint64(len(fs.nodes)), Mode: mode, Nlink: 1, Mtime: time.Now()}}
	if mode&unix.S_IFMT == unix.S_IFDIR {
		n.names = map[string]*floorNode{}
	}
	fs.nodes = append(fs.nodes, n)
	return n
}

func (n *floorNode) entry() *fuse.Entry {
	if n == nil {
		return &fuse.Entry{EntryTTL: floorTTL}
	}
	return &fuse.Entry{Node: n.attr.Ino, EntryTTL: floorTTL, AttrTTL: floorTTL, Attr: n.attr}
}

func (n *floorNode) resize(size uint64) {
	length := min(int(size), maxFloorData)
	kept := min(length, len(n.data))
	n.data, n.attr.Size = append(n.data[:kept], make([]byte, length-kept)...), size
}

// open bypasses the page cache for writers, and fills it for the first reader of a small file, as CFS does.
func (fs *floorFS) open(n *floorNode, flags uint32) fuse.Opened {
	if flags&unix.O_ACCMODE != unix.O_RDONLY {
		return fuse.Opened{How: fuse.OpenKeepCache | fuse.OpenDirect}
	}
	if !n.cached && len(n.data) > 0 && len(n.data) <= 128<<10 {
		n.cached = fs.conn.Store(n.attr.Ino, 0, n.data) == nil
	}
	return fuse.Opened{How: fuse.OpenKeepCache}
}

func (fs *floorFS) handle(r *fuse.Request) {
	switch n := fs.nodes[r.Node]; r.Op {
	case fuse.Getattr:
		r.Attr(&n.attr, floorTTL)
	case fuse.Setattr:
		n.setattr(r.SetattrIn())
		r.Attr(&n.attr, 0)
	case fuse.Open:
		r.Opened(fs.open(n, r.OpenIn().Flags))
	case fuse.Read:
		r.Content(n.data)
	case fuse.Write:
		at := r.IO().Offset
		n.resize(max(n.attr.Size, at+uint64(len(r.Input))))
		copy(n.data[min(at, maxFloorData):], r.Input)
		r.Count(uint64(len(r.Input)))
	case fuse.Getlk:
		r.Lock(fuse.Lock{Type: unix.F_UNLCK})
	case fuse.Getxattr:
		r.Error(unix.ENODATA)
	case fuse.Ioctl:
		r.Error(unix.ENOTTY)
	case fuse.Flush, fuse.Release, fuse.Setlk, fuse.Setlkw, fuse.Fsync, fuse.Fsyncdir:
		r.Error(0)
	default:
		fs.handleNames(n, r)
	}
}

func (n *floorNode) setattr(in fuse.SetattrIn) {
	if in.Set&fuse.SetSize != 0 {
		n.resize(in.Size)
	}
	if in.Set&fuse.SetMode != 0 {
		n.attr.Mode = in.Mode
	}
	if in.Set&fuse.SetMtime != 0 {
		n.attr.Mtime = in.Mtime
	}
}

func (fs *floorFS) handleNames(dir *floorNode, r *fuse.Request) {
	switch r.Op {
	case fuse.Lookup:
		r.Entry(dir.names[r.Name].entry())
	case fuse.Mkdir:
		dir.names[r.Name] = fs.add(unix.S_IFDIR | r.OpenIn().Mode)
		r.Entry(dir.names[r.Name].entry())
	case fuse.Create:
		n := fs.add(r.OpenIn().Mode)
		dir.names[r.Name] = n
		r.Created(n.entry(), fs.open(n, r.OpenIn().Flags))
	case fuse.Link:
		n := fs.nodes[r.NodeIn().Node]
		dir.names[r.Name] = n
		n.attr.Nlink++
		r.Entry(n.entry())
	case fuse.Unlink, fuse.Rmdir:
		dir.names[r.Name].attr.Nlink--
		delete(dir.names, r.Name)
		r.Error(0)
	case fuse.Rename:
		fs.nodes[r.NodeIn().Node].names[r.Name2] = dir.names[r.Name]
		delete(dir.names, r.Name)
		r.Error(0)
	case fuse.Readdir:
		dir.list(r)
	default:
		r.Error(unix.ENOSYS)
	}
}

func (n *floorNode) list(r *fuse.Request) {
	at, listing := r.IO().Offset, r.Listing()
	if at == 0 {
		n.listing = slices.Collect(maps.Keys(n.names))
	}
	for ; at < uint64(len(n.listing)); at++ {
		name := n.listing[at]
		if child := n.names[name]; child != nil &&
			!listing.Add(&fuse.Dirent{Name: name, Node: child.attr.Ino, Off: at + 1, Type: child.attr.Mode}, nil) {
			break
		}
	}
	listing.Send()
}
