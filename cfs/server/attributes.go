package server

import (
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
)

// maxSkew is how far a client's clock, which gives the mtime, may be ahead of the coarse clock that gives the ctime.
// Within that, the ctime is reported as no earlier than the mtime.
const maxSkew = 500 * time.Millisecond

// stat tells of a name in a directory, or without one of dir itself.
func stat(dir int, name string) (a rpc.Attr, traits rpc.Traits, err error) {
	const unusual = unix.STATX_ATTR_IMMUTABLE | unix.STATX_ATTR_APPEND | unix.STATX_ATTR_ENCRYPTED |
		unix.STATX_ATTR_COMPRESSED | unix.STATX_ATTR_NODUMP | unix.STATX_ATTR_VERITY
	var x unix.Statx_t
	err = unix.Statx(dir, name, unix.AT_EMPTY_PATH|unix.AT_SYMLINK_NOFOLLOW, unix.STATX_BASIC_STATS, &x)
	if x.Attributes&unusual != 0 {
		traits = rpc.Unusual
	}
	stamp := func(t unix.StatxTimestamp) time.Time { return time.Unix(t.Sec, int64(t.Nsec)) }
	if ahead := stamp(x.Mtime).Sub(stamp(x.Ctime)); ahead > 0 && ahead < maxSkew {
		x.Ctime = x.Mtime
	}
	return rpc.Attr{Ino: x.Ino, Size: x.Size, Blocks: x.Blocks, Atime: stamp(x.Atime), Mtime: stamp(x.Mtime),
		Ctime: stamp(x.Ctime), Mode: uint32(x.Mode), Nlink: x.Nlink, UID: x.Uid, GID: x.Gid,
		Rdev: uint32(unix.Mkdev(x.Rdev_major, x.Rdev_minor))}, traits, err
}

// describe is the entry of a file as clients see it. With a session it has what comes with a token.
func (s *Server) describe(h rpc.Handle, c *session) (e rpc.Entry, err error) {
	e.File = h
	o := s.orphans.files[h]
	if c == nil && o != nil && o.fd < 0 { // most are never opened
		e.Attr, _, err = stat(s.orphans.dir, orphanName(h))
	} else {
		err = s.files.with(h, false, func(f *file) (err error) {
			if e.Attr, e.Traits, err = stat(f.fd, ""); err == nil && c != nil {
				xattrs, _ := f.listxattr() // then it has none
				e.Traits, e.Others = e.Traits|xattrTraits(xattrs), s.uses(h, c)
			}
			return err
		})
	}
	switch {
	case err != nil:
	case o == nil && e.Attr.Nlink == 0, o != nil && o.going: // the kernel still has it in memory
		err = unix.ESTALE
	case o != nil && rpc.Type(h) == unix.S_IFDIR:
		e.Attr.Nlink, e.Traits = 0, e.Traits|rpc.Unusual // no client may promise a name in it
	case o != nil && o.fd < 0, h == s.files.rootHandle && s.state >= 0 && e.Attr.Nlink > 2:
		e.Attr.Nlink-- // that of the server's own directory
	}
	if rpc.Type(h) == unix.S_IFDIR {
		e.Attr.Version = s.history.version
	} else if s.mappings.damaged(h) {
		e.Traits |= rpc.Damaged
	}
	return e, err
}

// setTimes sets those that are not zero.
func setTimes(fd int, atime, mtime time.Time) error {
	times := []unix.Timespec{{Nsec: unix.UTIME_OMIT}, {Nsec: unix.UTIME_OMIT}}
	for i, t := range [...]time.Time{atime, mtime} {
		if !t.IsZero() {
			times[i] = unix.Timespec{Sec: t.Unix(), Nsec: int64(t.Nanosecond())}
		}
	}
	return unix.UtimesNanoAt(fd, "", times, unix.AT_EMPTY_PATH)
}

// touch gives a file the mtime that its client has told its programs. One that is append-only keeps the server's.
func touch(fd int, mtime time.Time) {
	if !mtime.IsZero() {
		_ = setTimes(fd, time.Time{}, mtime)
	}
}

func (f *file) chmod(mode uint32) error {
	if opens(f.handle) {
		return unix.Fchmod(f.fd, mode&0o7777)
	}
	return unix.Chmod(f.path(), mode&0o7777)
}

// setattr carries out Setattr.
func (f *file) setattr(r *rpc.Request) (err error) {
	if r.Flags&rpc.SetSize != 0 {
		err = unix.Ftruncate(f.fd, int64(r.Length))
	}
	if err == nil && r.Flags&(rpc.SetUID|rpc.SetGID) != 0 {
		uid, gid := -1, -1
		if r.Flags&rpc.SetUID != 0 {
			uid = int(r.UID)
		}
		if r.Flags&rpc.SetGID != 0 {
			gid = int(r.GID)
		}
		err = unix.Fchownat(f.fd, "", uid, gid, unix.AT_EMPTY_PATH)
	}
	if err == nil && r.Flags&rpc.SetMode != 0 {
		err = f.chmod(r.Mode)
	}
	if err == nil && r.Flags&(rpc.SetAtime|rpc.SetMtime) != 0 {
		var atime, mtime time.Time
		if r.Flags&rpc.SetAtime != 0 {
			atime = r.Atime
		}
		if r.Flags&rpc.SetMtime != 0 {
			mtime = r.Time
		}
		err = setTimes(f.fd, atime, mtime)
	}
	return err
}
