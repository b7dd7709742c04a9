package devfs

import (
	"context"
	"errors"
	"fmt"
	"path"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/devfs/class"
	"ssi/devfs/remote"
	"ssi/internal/fuse"
	"ssi/internal/sys"
)

// file is an open character device, or an open disk that is a regular file.
type file struct {
	*remote.File
	channel *channel
	inode   *inode
	kept    *remote.Kept

	mu      sync.Mutex
	key     uint64 // by which who polls it is woken; 0: nobody has
	watched uint16 // events that its node is waiting for
}

func (f *file) class() class.Class { return class.Class(f.Opened.Class) }

func (d *Devices) file(handle uint64) *file {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.files[handle]
}

// addFile is for one of an earlier life, of which nobody knows what it is polled for.
func (d *Devices) addFile(c *channel, n *inode, remote *remote.File, kept *remote.Kept, key uint64) {
	d.run(n, remote)
	n.opens.Add(1)
	d.mu.Lock()
	d.files[remote.State().Open.Session] = &file{File: remote, channel: c, inode: n, kept: kept, key: key}
	d.mu.Unlock()
	if key != 0 {
		_ = c.conn.Wake(key) // else it is gone
	}
}

// handleFile handles the requests that are about an open file.
func (d *Devices) handleFile(c *channel, r *fuse.Request) error {
	var handle uint64
	var do func(*fuse.Request, *file) error
	switch r.Op {
	case fuse.Open:
		return d.open(c, r)
	case fuse.Release:
		d.release(r.CloseIn().Handle)
		return nil
	case fuse.Read:
		handle, do = r.IO().Handle, d.read
	case fuse.Write:
		handle, do = r.IO().Handle, d.write
	case fuse.Ioctl:
		handle, do = r.IoctlIn().Handle, d.ioctl
	case fuse.Poll:
		handle, do = r.PollIn().Handle, d.poll
	case fuse.Fsync:
		handle, do = r.CloseIn().Handle, d.fsync
	default:
		return unix.ENOSYS
	}
	f := d.file(handle)
	if f == nil && r.Op == fuse.Ioctl && handle == 0 { // of a directory
		return unix.ENOTTY
	} else if f == nil {
		return unix.EIO
	}
	err := do(r, f)
	if errors.Is(err, unix.ENOSYS) { // the kernel would never ask again, for any file
		return unix.EINVAL
	}
	return err
}

func (d *Devices) open(c *channel, r *fuse.Request) error {
	n, handle := c.device, c.salt+r.Unique
	if n == nil {
		n = d.names.get(r.Node)
	}
	if d.file(handle) == nil { // else an earlier life has opened it
		n.opens.Add(1)
		if err := d.openFile(d.patient(r), c, r, n, handle); err != nil {
			n.opens.Add(-1)
			return err
		}
	}
	how := uint32(fuse.OpenDirect | fuse.OpenNoFlush)
	if n.Type != unix.S_IFBLK {
		how |= fuse.OpenStream
	}
	r.Opened(fuse.Opened{Handle: handle, How: how})
	return nil
}

func (d *Devices) openFile(ctx context.Context, c *channel, r *fuse.Request, n *inode, handle uint64) error {
	if err := d.refuse(r, n, d.known(ctx, n)); err != nil {
		return err
	}
	flags := r.OpenIn().Flags
	if n.Type == unix.S_IFBLK { // the kernel does not pass it on
		flags |= intentOf(ctx, r.PID).flags & unix.O_EXCL
	}
	opened, err := d.dial(ctx, n, &remote.Open{Session: handle, Flags: flags, Caller: callerOf(r)})
	if err != nil {
		return err
	}
	f := &file{File: opened, channel: c, inode: n, kept: &remote.Kept{}}
	if err := d.keep(f.kept, record{Kind: kindFile, Inode: n.id}, opened); err != nil {
		opened.Close()
		return err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.files[handle] = f
	return nil
}

func (d *Devices) release(handle uint64) {
	f := d.file(handle)
	if f == nil {
		return
	}
	if f.Close(); d.ctx.Err() != nil { // it comes again
		return
	}
	f.kept.Drop()
	f.inode.opens.Add(-1)
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.files, handle)
}

func (d *Devices) read(r *fuse.Request, f *file) (err error) {
	in, n := r.IO(), 0
	ctx, how := r.Context(d.ctx), d.request(r, in.Flags&unix.O_NONBLOCK == 0)
	b, put := d.buffers.Get(int(in.Size))
	defer put()
	if f.class() == class.Disk {
		n, err = f.ReadAt(ctx, how, b, int64(in.Offset))
	} else {
		n, err = f.Read(ctx, how, b[:min(len(b), remote.MaxStream)])
		d.watch(f, unix.POLLIN) // epoll(7) with EPOLLET does not ask again
	}
	if err == nil {
		r.Data(b[:n])
	}
	return err
}

func (d *Devices) write(r *fuse.Request, f *file) (err error) {
	in, n := r.IO(), 0
	ctx, how := r.Context(d.ctx), d.request(r, in.Flags&unix.O_NONBLOCK == 0)
	if f.class() == class.Disk {
		n, err = f.WriteAt(ctx, how, r.Input, int64(in.Offset), false)
	} else if n, err = f.Write(ctx, how, r.Input[:min(len(r.Input), remote.MaxStream)]); n < len(r.Input) {
		d.watch(f, unix.POLLOUT)
	}
	if err == nil {
		r.Count(uint64(n))
	}
	return err
}

func (d *Devices) fsync(r *fuse.Request, f *file) error {
	if f.class() != class.Disk {
		return unix.EINVAL
	}
	return f.Flush(r.Context(d.ctx), d.request(r, true))
}

// ioctl takes the argument from the caller's memory itself: the kernel would go by the number of the command.
func (d *Devices) ioctl(r *fuse.Request, f *file) error {
	const compat = 1 // FUSE_IOCTL_COMPAT
	in := r.IoctlIn()
	sizes, travels := f.class().Ioctl(in.Command)
	if in.Command == unix.TIOCSCTTY && f.class() == class.Terminal {
		d.tell(r, f.inode, fmt.Sprintf("it cannot become a controlling terminal under this name; open %s",
			name{Node: f.inode.Node, Path: path.Join(controlDir, f.inode.Path)}.public()))
	}
	// Structures with a long in them have another size, and mostly another number, in a program of 32 bits.
	if !travels || in.Flags&compat != 0 && (in.Command == unix.TIOCGSERIAL || in.Command == unix.TIOCSSERIAL ||
		in.Command == unix.BLKGETSIZE) {
		return unix.ENOTTY
	}
	c := &remote.Control{Caller: callerOf(r), Command: in.Command, Input: make([]byte, sizes.In)}
	out := make([]byte, sizes.Out)
	if sizes == (class.Ioctl{}) {
		c.Value = in.Arg
	} else if sys.ReadMemory(int(r.PID), in.Arg, c.Input) != sizes.In {
		return unix.EFAULT
	}
	n, err := f.Control(r.Context(d.ctx), d.request(r, true), c, out)
	if err != nil {
		return err
	}
	if len(out) > 0 && sys.WriteMemory(int(r.PID), in.Arg, out) != nil {
		return unix.EFAULT
	}
	r.Result(int32(n), nil)
	return nil
}

func (d *Devices) poll(r *fuse.Request, f *file) error {
	in := r.PollIn()
	f.mu.Lock()
	first := in.Wait && f.key == 0
	if first {
		f.key = in.Key
	}
	f.mu.Unlock()
	if first {
		if err := d.keep(f.kept, record{Kind: kindFile, Inode: f.inode.id, Key: in.Key}, f.File); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(d.ctx, patience) // nothing is there while its node is away
	defer cancel()
	events, err := f.Poll(ctx, remote.Request{}, uint16(in.Events))
	if err != nil && ctx.Err() == nil {
		events = unix.POLLERR | unix.POLLHUP
	}
	if in.Wait && events&(unix.POLLERR|unix.POLLHUP) == 0 {
		d.watch(f, uint16(in.Events)&^events)
	}
	r.Events(uint32(events))
	return nil
}

// watch has who polls a file woken when it has one of some events.
func (d *Devices) watch(f *file, events uint16) {
	f.mu.Lock()
	defer f.mu.Unlock()
	events &^= f.watched
	key := f.key
	if key == 0 || events == 0 {
		return
	}
	f.watched |= events
	d.wg.Go(func() {
		_, _ = f.Poll(d.ctx, remote.Request{Wait: true}, events) // the next poll finds out
		f.mu.Lock()
		f.watched &^= events
		f.mu.Unlock()
		if !errors.Is(f.Err(), remote.ErrClosed) {
			_ = f.channel.conn.Wake(key) // else it is gone
		}
	})
}
