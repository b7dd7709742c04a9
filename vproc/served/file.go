package served

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/fuse"
	"ssi/internal/proc"
	"ssi/internal/wire"
)

const (
	// Name is that of the entry. In /proc the file is at the root under this name.
	Name = "ssi-served-file"
	// answerTime is how long the other node may take.
	answerTime = 2 * time.Minute
	fileNode   = 2
)

// File is one on the node of its process.
type File struct {
	Mount  string // the number of its mount, as MountOf tells it
	Stream bool   // its offset is that of the open file over there, which others have, too
	// Cached, if set before Run, has it go through the page cache, which writes at once and drops what it has when the
	// time or the size of the file changes. Only so the kernel writes from memory that it cannot pin, such as the ring
	// of perf_event_open(2). It may be reading ahead while the process stands still.
	Cached bool
	// OutageWithin, if set before Run, reports whether this node was out of contact during the given period.
	OutageWithin func(time.Duration) bool

	fs      *fuse.Conn
	started atomic.Bool
	adopted bool

	mu   sync.Mutex
	conn net.Conn
}

// New makes one that asks by conn. The caller must call Run, and close the directory in which it is.
func New(conn net.Conn, stream bool) (f *File, dir *os.File, err error) {
	f = &File{conn: conn, Stream: stream}
	f.fs, dir, err = fuse.Make("ssi", "ssi-served", unix.MOUNT_ATTR_NOSUID|unix.MOUNT_ATTR_NODEV,
		fuse.Terms{MaxWrite: maxData, Flags: fuse.PosixLocks | fuse.FlockLocks | fuse.AutoInvalData})
	if err != nil {
		return nil, nil, err
	}
	f.Mount = MountOf(os.Getpid(), int(dir.Fd()))
	return f, dir, nil
}

// Adopt takes over the File of a daemon that has crashed, and takes device. The caller must set Mount and call Run.
func Adopt(conn *Conn, stream bool, device *os.File, terms fuse.Terms) (f *File, err error) {
	f = &File{conn: conn, Stream: stream, adopted: true}
	f.fs, err = fuse.Adopt(device, terms)
	return f, err
}

// Device returns the arguments for Adopt. The file belongs to f.
func (f *File) Device() (*os.File, fuse.Terms) { return f.fs.File(), f.fs.Terms() }

// MountOf is the number of the mount of a descriptor of a process; the file system is not asked.
func MountOf(pid, fd int) string {
	info, _ := proc.File(pid, fmt.Sprint("fdinfo/", fd)) // else it is of none
	return string(proc.Field(info, "mnt_id"))
}

// Is reports whether a link of /proc is that of a File.
func Is(link string) bool { return strings.TrimSuffix(link, " (deleted)") == "/"+Name }

// Start says that the other node answers. Until then anybody who has the directory can open it.
func (f *File) Start() { f.started.Store(true) }

// Run answers the kernel until nobody has it or its directory open, or ctx ends, and closes the socket.
func (f *File) Run(ctx context.Context) error {
	if f.adopted {
		// The last request is completed first, because the kernel does not resend it if its caller was killed.
		var q question
		if b := f.conn.(*Conn).written(); len(b) >= questionSize && wire.Decode(b[:questionSize], &q) {
			_, _ = f.exchange(q, b[questionSize:], func() bool { return ctx.Err() == nil })
		}
		if err := f.fs.Resend(); err != nil {
			return errors.Join(err, f.fs.Close(), f.conn.Close())
		}
	}
	return errors.Join(f.fs.ServeUntil(ctx, f.handle), f.conn.Close())
}

func (f *File) handle(r *fuse.Request) {
	var data []byte
	var e unix.Errno
	switch r.Op {
	case fuse.Lookup, fuse.Getattr, fuse.Setattr:
		f.stat(r)
		return
	case fuse.Open:
		how := uint32(fuse.OpenDirect | fuse.OpenNoFlush)
		if f.Stream {
			how |= fuse.OpenStream
		} else if f.Cached {
			how &^= fuse.OpenDirect
		}
		r.Opened(fuse.Opened{How: how})
		return
	case fuse.Read:
		data, e = f.ask(r, question{opRead, f.offset(r), min(r.IO().Size, maxData)}, nil)
	case fuse.Write:
		if data, e = f.ask(r, question{opWrite, f.offset(r), uint32(len(r.Input))}, r.Input); e == 0 {
			r.Count(uint64(len(data)))
			return
		}
	case fuse.Fsync:
		_, e = f.ask(r, question{Op: opSync}, nil)
	case fuse.Release:
	case fuse.Getlk, fuse.Setlk, fuse.Setlkw:
		e = unix.ENOLCK
	default:
		e = unix.ENOSYS
	}
	if e != 0 {
		r.Error(e)
		return
	}
	r.Data(data)
}

func (f *File) offset(r *fuse.Request) int64 {
	if f.Stream {
		return -1
	}
	return int64(r.IO().Offset)
}

// stat answers what ends with attributes.
func (f *File) stat(r *fuse.Request) {
	attr, e := fuse.Attr{Mode: unix.S_IFREG | 0o666, Nlink: 1}, unix.Errno(0)
	switch {
	case r.Op == fuse.Lookup && r.Name != Name:
		e = unix.ENOENT
	case r.Op == fuse.Setattr && (r.Node != fileNode || r.SetattrIn().Set&fuse.SetSize == 0):
		e = unix.EPERM
	case r.Op == fuse.Setattr:
		_, e = f.ask(r, question{Op: opTruncate, Offset: int64(r.SetattrIn().Size)}, nil)
	}
	if r.Op != fuse.Lookup && r.Node != fileNode {
		attr.Mode = unix.S_IFDIR | 0o111
	} else if e == 0 && f.started.Load() {
		var a attributes
		var data []byte
		if data, e = f.ask(r, question{Op: opStat}, nil); !wire.Decode(data, &a) {
			e = cmp.Or(e, unix.EIO)
		}
		attr = fuse.Attr{Ino: a.Ino, Size: a.Size, Blocks: a.Blocks, Atime: time.Unix(0, a.Atime),
			Mtime: time.Unix(0, a.Mtime), Ctime: time.Unix(0, a.Ctime), Mode: a.Mode, Nlink: a.Nlink, UID: a.User,
			GID: a.Group}
	}
	switch {
	case e != 0:
		r.Error(e)
	case r.Op == fuse.Lookup:
		r.Entry(&fuse.Entry{Node: fileNode, EntryTTL: time.Hour, Attr: attr})
	default:
		r.Attr(&attr, 0)
	}
}

// ask returns what was read, written or found.
func (f *File) ask(r *fuse.Request, q question, input []byte) ([]byte, unix.Errno) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if c, journaled := f.conn.(*Conn); journaled {
		c.begin(requestID{r.Unique, q.Op})
	}
	return f.exchange(q, input, r.CallerWaits)
}

// exchange sends a request and reads the reply. waits reports whether that is still wanted.
func (f *File) exchange(q question, input []byte, waits func() bool) ([]byte, unix.Errno) {
	conn := extendingConn{f.conn, func() bool {
		return f.OutageWithin != nil && f.OutageWithin(answerTime) && waits()
	}}
	_ = conn.SetDeadline(time.Now().Add(answerTime))
	limit := maxData
	if q.Op == opWrite {
		limit = len(input)
	}
	var a answer
	_, err := conn.Write(append(wire.Append(nil, q), input...))
	if err == nil && readHead(conn, make([]byte, answerSize), limit, &a) {
		if q.Op == opWrite {
			return input[:a.Size], unix.Errno(a.Errno)
		}
		if data, err := wire.ReadBody(conn, nil, int(a.Size)); err == nil {
			return data, unix.Errno(a.Errno)
		}
	}
	_ = f.conn.Close() // answers would not fit their questions any more
	return nil, unix.EIO
}
