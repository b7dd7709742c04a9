package devshm

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/call"
	"ssi/internal/fuse"
	"ssi/internal/gate"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/ipc/dsm"
)

const (
	// keyPrefix begins the names of the objects of package dsm. The ID that other nodes have for the file follows.
	keyPrefix = api.ShmPrefix
	// opShare is the Request to make one. FUSE has no operation of that number.
	opShare fuse.Op = 1 << 16
	// sweepTime is how often it is looked whether one is still needed, and at least how long it stays.
	sweepTime = time.Second
)

// shared is a file of this node that is such an object.
type shared struct {
	*dsm.Object
	asked time.Time
}

func (s *Server) keyOf(node uint64) dsm.Key {
	if homeOf(node) == 0 {
		node = foreign(s.host.Self, node)
	}
	return dsm.Key{Home: homeOf(node), Name: keyPrefix + strconv.FormatUint(node, 16)}
}

// announce has the gate pass on the mappings of a file system.
func announce(mount *os.File) error {
	device, err := gate.Device(int(mount.Fd()), "")
	if err != nil {
		return err
	}
	_ = os.Remove(call.MappedLink) // of an earlier start of ssi
	return os.Symlink(device, call.MappedLink)
}

// announced is the device number of that.
func announced() (uint64, error) {
	var major, minor uint32
	text, err := os.Readlink(call.MappedLink)
	if err == nil {
		_, err = fmt.Sscanf(text, "%d:%d", &major, &minor)
	}
	return unix.Mkdev(major, minor), err
}

// mmap handles mmap(2) with MAP_SHARED. If the kernel goes on with it for a file of another node, that is ENODEV.
func (s *Server) mmap(ctx context.Context, c *gate.Call) {
	node, ok := s.nodeAt(descriptorLink(c.TID, c.Int(4)))
	defer s.beginChange(ok)()
	if ok && !s.admitMapper(c.TID, c.Int(4)) {
		c.Fail(unix.EIO)
		return
	}
	if !ok || s.pages.Pass(c, s.keyOf(node)) {
		return // without a copy of the descriptor, whose close would cost a Flush
	}
	node, flags, ok := s.mapped(c)
	if !ok {
		return
	}
	if flags&unix.O_ACCMODE == unix.O_RDWR && s.mayHaveLostLocks() {
		if c.Aside(); s.checkLocks(ctx, c.TID, c.MayWait) != nil {
			c.Fail(unix.EIO)
			return
		}
	}
	key := s.keyOf(node)
	if key.Home == s.host.Self {
		for !s.pages.Pass(c, key) {
			if o := s.pages.Find(key); o != nil {
				defer o.Close()
				o.Mmap(ctx, c, flags)
				return
			}
		}
		return
	}
	c.Aside()
	o, err := s.join(ctx, node)
	switch {
	case err == nil:
		defer o.Close()
		o.Mmap(ctx, c, flags)
	case ctx.Err() == nil:
		s.host.Log.Warn("a file of /dev/shm cannot be mapped", "op", "mmap", "home", key.Home, "err", err)
		c.Fail(unix.ENODEV)
	}
}

// mmap32 handles mmap(2) of a 32-bit program. The kernel itself refuses MAP_SHARED for a file of another node.
func (s *Server) mmap32(ctx context.Context, c *gate.Call) {
	flags, fd := c.Int(3), c.Int(4)
	if c.Nr == call.OldMmap32 {
		var args [24]byte
		if c.Read(uint64(uint32(c.Args[0])), args[:]) != 0 {
			return
		}
		flags, fd = int32(binary.NativeEndian.Uint32(args[12:])), int32(binary.NativeEndian.Uint32(args[16:]))
	}
	if node, ok := s.nodeAt(descriptorLink(c.TID, fd)); ok && homeOf(node) == 0 && flags&unix.MAP_ANONYMOUS == 0 {
		defer s.beginChange(true)()
		if flags&unix.MAP_SHARED != 0 && !s.admitMapper(c.TID, fd) {
			c.Fail(unix.EIO)
			return
		}
		s.pages.PassExclusive(ctx, c, s.keyOf(node), unix.ENODEV)
	}
}

func descriptorLink(tid int, fd int32) string { return fmt.Sprintf("/proc/%d/fd/%d", tid, fd) }

// mapped is the file of a call, if that is one of this file system, and the flags that it is open with.
func (s *Server) mapped(c *gate.Call) (node uint64, flags int, ok bool) {
	f, err := c.File(c.Int(4))
	if err != nil {
		return 0, 0, false
	}
	defer func() { _ = f.Close() }()
	err = sys.Control(f, func(fd int) (err error) {
		node, ok = s.nodeAt(pathOf(fd))
		flags, err = unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0)
		return err
	})
	return node, flags, ok && err == nil && flags&unix.O_PATH == 0 && flags&unix.O_ACCMODE != unix.O_ACCMODE
}

// join takes part in a file of another node. The caller closes the result.
func (s *Server) join(ctx context.Context, node uint64) (o *dsm.Object, err error) {
	for range 3 { // its home may give it up in between
		if _, err = s.ask(ctx, homeOf(node), &Request{Op: uint32(opShare), Node: node}); err != nil {
			break
		}
		if o, err = s.pages.Join(ctx, s.keyOf(node)); !errors.Is(err, unix.ENOENT) {
			break
		}
	}
	return o, err
}

// share lets other nodes join a file of this one.
func (s *Server) share(node uint64) error {
	file, err := s.tmpfs.open(node)
	if err != nil {
		return err
	}
	defer func() { _ = file.Close() }()
	return s.shareFile(node, file)
}

func (s *Server) shareFile(node uint64, file *os.File) error {
	s.sharing.Lock()
	defer s.sharing.Unlock()
	name := s.keyOf(node).Name
	if s.shared[name] == nil {
		if protection(int(file.Fd())) != 0 { // its pages could not move
			return unix.EPERM
		}
		seen := sys.FileID{Device: s.device, Inode: s.inode(node)}
		s.markGuarded(file, unix.FAN_MARK_ADD)
		var o *dsm.Object
		err := s.checkOpeners(file, seen)
		if err == nil {
			o, err = s.pages.Share(name, dsm.File{File: file, Seen: seen})
		}
		if err != nil {
			s.markGuarded(file, unix.FAN_MARK_REMOVE)
			return err
		}
		s.shared[name] = &shared{Object: o}
	}
	s.shared[name].asked = time.Now()
	select {
	case s.sweeps <- struct{}{}:
	default:
	}
	return nil
}

// adoptShared takes the objects of an earlier role.
func (s *Server) adoptShared() {
	for _, o := range s.pages.Objects(keyPrefix) {
		if o.Key.Home == s.host.Self {
			s.shared[o.Key.Name] = &shared{o, time.Now()}
			s.markGuarded(o.File(), unix.FAN_MARK_ADD)
		} else {
			o.Close()
		}
	}
}

// sweep gives up the objects that are native again, until ctx ends. One that has lost pages stays as long as its file:
// that has zeros for them.
func (s *Server) sweep(ctx context.Context) {
	for retry.Pause(ctx, sweepTime) == nil {
		s.sharing.Lock()
		for name, o := range s.shared {
			if st := o.State(); time.Since(o.asked) > sweepTime && (st.Native && !st.Used || s.removed(o.Object)) {
				s.markGuarded(o.File(), unix.FAN_MARK_REMOVE)
				o.Close()
				delete(s.shared, name)
			}
		}
		none := len(s.shared) == 0
		if s.sharing.Unlock(); none {
			select {
			case <-s.sweeps:
			case <-ctx.Done():
			}
		}
	}
}

// removed reports whether the file of an object has no name, and nobody can map it any more.
func (s *Server) removed(o *dsm.Object) (is bool) {
	_ = sys.Control(o.File(), func(fd int) error {
		node, _ := nodeOf(fd)
		a, err := describe(fd, node)
		is = err == nil && a.GetLinks() == 0 && s.held.file(node) == nil
		return nil
	})
	return is
}
