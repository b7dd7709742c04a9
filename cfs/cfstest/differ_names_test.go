package cfstest_test

import (
	"encoding/binary"
	"fmt"
	"path"
	"slices"

	"golang.org/x/sys/unix"
)

func (d *differ) nameKinds() []kind {
	return []kind{
		{"mkdir", 7, d.mkdir}, {"rmdir", 4, d.rmdir}, {"unlink", 6, d.unlink}, {"rename", 8, d.rename},
		{"movedir", 4, d.moveDirectory}, {"link", 4, d.link}, {"symlink", 2, d.symlink}, {"mknod", 1, d.mknod},
		{"readlink", 2, d.readlink}, {"list", 6, d.list}, {"relist", 2, d.listHeld},
		{"watch", 4, func() { d.watch(d.pick(oneOf[uint8](d.Rand, unix.DT_DIR, unix.DT_DIR, anyEntry)), d.node) }},
	}
}

func (d *differ) attributeKinds() []kind {
	return []kind{
		{"stat", 12, func() { d.stat(d.pick(oneOf[uint8](d.Rand, anyEntry, anyEntry, anyName))) }},
		{"access", 3, d.access}, {"chmod", 4, d.chmod}, {"chown", 3, d.chown}, {"utimes", 5, d.utimes},
		{"setxattr", 3, d.setxattr}, {"acl", 2, d.setACL}, {"capability", 1, d.setCapability},
		{"getxattr", 3, d.getxattr}, {"listxattr", 2, d.listxattr}, {"removexattr", 2, d.removexattr},
	}
}

// mode is mostly one that lets the other users in.
func (d *differ) mode() uint32 {
	return oneOf[uint32](d.Rand, 0o777, 0o777, 0o777, 0o775, 0o755, 0o666, 0o750, 0o700) |
		oneOf[uint32](d.Rand, 0, 0, 0, 0, unix.S_ISUID, unix.S_ISGID, unix.S_ISUID|unix.S_ISGID, unix.S_ISVTX)
}

// changed sometimes has any node look at once at what a step has changed.
func (d *differ) changed(p place) {
	if d.chance(25) && p.from == fromTop {
		node := d.node
		d.node = oneOf(d.Rand, d.nodes...)
		d.stat(oneOf(d.Rand, p, p, place{fromTop, path.Dir(p.path)}))
		d.node = node
	}
}

// change is a step that changes a place.
func (d *differ) change(verb string, p place, how any, op func(dir int) error) {
	d.try(fmt.Sprintf("%s %v %v", verb, p, how), func(s *side) error { return op(s.dir(p)) })
	d.changed(p)
}

// inDirectory is op with the beginning of the place as the working directory.
func inDirectory(op func() error) func(dir int) error {
	return func(dir int) error {
		if err := unix.Fchdir(dir); err != nil {
			return fmt.Errorf("fchdir: %w", err)
		}
		return op()
	}
}

func octal(mode uint32) string { return fmt.Sprintf("%#o", mode) }

func (d *differ) mkdir() {
	p, mode := d.pick(anyName), d.mode()
	d.change("mkdir", p, octal(mode), func(dir int) error { return unix.Mkdirat(dir, p.path, mode) })
	for _, node := range d.nodes {
		if p.from == fromTop {
			d.watch(p, node)
		}
	}
}

func (d *differ) watch(p place, node int) {
	s := *d.sides[len(d.sides)-1]
	s.root = s.roots[node]
	if d.watcher.watch(fmt.Sprintf("/proc/thread-self/fd/%d/%s", s.dir(p), p.path)) {
		d.history.add("node %d: watch %v", node, p)
	}
}

func (d *differ) rmdir() {
	p := d.pick(unix.DT_DIR)
	d.change("rmdir", p, "", inDirectory(func() error { return unix.Rmdir(p.path) }))
}

func (d *differ) unlink() {
	p := d.pick(anyEntry)
	d.change("unlink", p, "", func(dir int) error { return unix.Unlinkat(dir, p.path, 0) })
}

func (d *differ) rename()        { d.renameFrom(d.pick(anyEntry)) }
func (d *differ) moveDirectory() { d.renameFrom(d.pick(unix.DT_DIR)) }

func (d *differ) renameFrom(from place) {
	to := d.pick(oneOf[uint8](d.Rand, anyName, anyName, anyEntry))
	how := oneOf(d.Rand, "", "", "", "", "noreplace", "exchange", "exchange")
	if d.chance(2) {
		how = "whiteout"
	}
	flags := map[string]uint{"noreplace": unix.RENAME_NOREPLACE, "exchange": unix.RENAME_EXCHANGE,
		"whiteout": unix.RENAME_WHITEOUT}[how]
	d.try(fmt.Sprintf("rename %v to %v %s", from, to, how), func(s *side) error {
		return unix.Renameat2(s.dir(from), from.path, s.dir(to), to.path, flags)
	})
	d.changed(oneOf(d.Rand, from, to))
}

func (d *differ) link() {
	from, to := d.pick(anyEntry), d.pick(anyName)
	d.try(fmt.Sprintf("link %v to %v", from, to), func(s *side) error {
		return unix.Linkat(s.dir(from), from.path, s.dir(to), to.path, 0)
	})
	d.changed(from)
}

func (d *differ) symlink() {
	p, target := d.pick(anyName), oneOf(d.Rand, d.name(), d.name()+"/"+d.name(), ".")
	d.change("symlink", p, target, func(dir int) error { return unix.Symlinkat(target, dir, p.path) })
}

func (d *differ) mknod() {
	p, mode := d.pick(anyName), d.mode()|oneOf[uint32](d.Rand, unix.S_IFIFO, unix.S_IFSOCK, unix.S_IFCHR, unix.S_IFREG)
	null := int(unix.Mkdev(1, 3))
	d.change("mknod", p, octal(mode), func(dir int) error { return unix.Mknodat(dir, p.path, mode, null) })
}

func (d *differ) readlink() {
	p := d.pick(unix.DT_LNK)
	d.do(fmt.Sprint("readlink ", p), func(s *side) outcome {
		n, err := unix.Readlinkat(s.dir(p), p.path, s.buf[:256])
		return outcome{err: err, text: string(s.buf[:max(n, 0)])}
	})
}

func listing(all []dirent, err error) outcome {
	o := outcome{err: err}
	for _, e := range all {
		o.text += fmt.Sprintf("%.3s:%d ", e.name, e.kind)
	}
	return o
}

func (d *differ) list() {
	p := d.pick(unix.DT_DIR)
	d.do(fmt.Sprint("list ", p), func(s *side) outcome { return listing(entriesAt(s.dir(p), p.path)) })
}

func (d *differ) listHeld() {
	if i, size := d.held(func(f slot) bool { return f.kind == unix.S_IFDIR }), oneOf(d.Rand, 80, 4096); i >= 0 {
		d.do(fmt.Sprintf("list #%d by %d bytes", i, size), func(s *side) outcome {
			return listing(entries(s.fds[i], size))
		})
	}
}

// status describes a file, and says which slots have it open: numbers of inodes differ, but not which are equal.
func (d *differ) status(s *side, st *unix.Stat_t, err error) outcome {
	o := outcome{err: err, text: attributes(st)}
	for i, f := range d.slots {
		if f.node != 0 && s.inos[i] == st.Ino {
			o.text += fmt.Sprintf(" is #%d", i)
		}
	}
	return o
}

// removed reports whether a path from an open directory leads to a removed one.
func (s *side) removed(slot int, path string) bool {
	var st unix.Stat_t
	return unix.Fstatat(s.fds[slot], path, &st, unix.AT_EMPTY_PATH) == nil && st.Nlink == 0
}

func (d *differ) stat(p place) {
	verb, flags := "lstat ", unix.AT_SYMLINK_NOFOLLOW
	if d.chance(20) {
		verb, flags = "stat ", 0
	}
	d.do(fmt.Sprint(verb, p), func(s *side) outcome {
		var st unix.Stat_t
		return d.status(s, &st, unix.Fstatat(s.dir(p), p.path, &st, flags))
	})
}

func (d *differ) access() {
	p, mode := d.pick(anyEntry), d.Uint32N(8)
	d.try(fmt.Sprintf("access %v %d", p, mode), func(s *side) error {
		return unix.Faccessat2(s.dir(p), p.path, mode, unix.AT_EACCESS)
	})
}

func (d *differ) chmod() {
	p, mode := d.pick(anyEntry), d.mode()
	d.change("chmod", p, octal(mode), func(dir int) error { return unix.Fchmodat(dir, p.path, mode, 0) })
}

// owner changes something: in FUSE, chown(2) of nothing cannot be told from what the kernel does before a write.
func (d *differ) owner() (uid, gid int) {
	for uid, gid = -1, -1; uid < 0 && gid < 0; {
		uid, gid = oneOf(d.Rand, -1, 0, 1001, 1002), oneOf(d.Rand, -1, 0, 1001, 1002)
	}
	return uid, gid
}

func (d *differ) chown() {
	p := d.pick(anyEntry)
	uid, gid := d.owner()
	d.change("chown", p, fmt.Sprint(uid, ":", gid), func(dir int) error {
		return unix.Fchownat(dir, p.path, uid, gid, unix.AT_SYMLINK_NOFOLLOW)
	})
}

func (d *differ) utimes() {
	p := d.pick(anyEntry)
	old := unix.Timespec{Sec: d.Int64N(longAgo), Nsec: d.Int64N(1e9)}
	now, omit := unix.Timespec{Nsec: unix.UTIME_NOW}, unix.Timespec{Nsec: unix.UTIME_OMIT}
	times := oneOf(d.Rand, [2]unix.Timespec{old, old}, [2]unix.Timespec{omit, old}, [2]unix.Timespec{now, old},
		[2]unix.Timespec{old, omit}, [2]unix.Timespec{now, now})
	d.change("utimes", p, times, func(dir int) error {
		return unix.UtimesNanoAt(dir, p.path, times[:], unix.AT_SYMLINK_NOFOLLOW)
	})
}

const (
	accessACL  = "system.posix_acl_access"
	defaultACL = "system.posix_acl_default"
	capability = "security.capability"
)

func (d *differ) xattrName() string {
	return oneOf(d.Rand, "user.a", "user.a", "user.b", "trusted.c", accessACL, defaultACL, capability)
}

func (d *differ) putXattr(p place, name string, value []byte, flags int) {
	d.change("setxattr", p, fmt.Sprintf("%s=%x flags %d", name, value, flags),
		inDirectory(func() error { return unix.Lsetxattr(p.path, name, value, flags) }))
}

func (d *differ) setxattr() {
	d.putXattr(d.pick(anyEntry), oneOf(d.Rand, "user.a", "user.a", "user.b", "trusted.c"),
		stamp(make([]byte, oneOf(d.Rand, 0, 3, 20)), len(d.history)),
		oneOf(d.Rand, 0, 0, unix.XATTR_CREATE, unix.XATTR_REPLACE))
}

// setACL writes the form of linux/posix_acl_xattr.h; an ACL of three entries is only a mode.
func (d *differ) setACL() {
	const owner, user, owningGroup, group, mask, others = 1, 2, 4, 8, 16, 32
	acl := binary.LittleEndian.AppendUint32(nil, 2)
	for _, tag := range oneOf(d.Rand, []uint16{owner, owningGroup, others},
		[]uint16{owner, user, owningGroup, mask, others}, []uint16{owner, user, owningGroup, group, mask, others}) {
		acl = binary.LittleEndian.AppendUint16(acl, tag)
		acl = binary.LittleEndian.AppendUint16(acl, oneOf[uint16](d.Rand, 7, 7, 7, 6, 5, 0))
		acl = binary.LittleEndian.AppendUint32(acl, oneOf[uint32](d.Rand, 1001, 1002))
	}
	var st unix.Stat_t
	if p := d.pick(anyEntry); unix.Fstatat(d.sides[0].dir(p), p.path, &st, 0) != nil || !idleSetGID(&st) {
		d.putXattr(p, oneOf(d.Rand, accessACL, defaultACL), acl, 0)
	}
}

// setCapability gives a file CAP_NET_BIND_SERVICE in VFS_CAP_REVISION_2, which a write or chown must take away.
func (d *differ) setCapability() {
	d.putXattr(d.pick(unix.DT_REG), capability, slices.Concat([]byte{0, 0, 0, 2, 0, 4}, make([]byte, 14)), 0)
}

func (d *differ) getxattr() {
	p, name, size := d.pick(anyEntry), d.xattrName(), oneOf(d.Rand, 0, 4, 256, 256)
	d.do(fmt.Sprintf("getxattr %v %s into %d", p, name, size), func(s *side) outcome {
		var n int
		err := inDirectory(func() (err error) { n, err = unix.Lgetxattr(p.path, name, s.buf[:size]); return })(s.dir(p))
		return outcome{err: err, text: fmt.Sprintf("%d %x", n, s.buf[:max(0, min(n, size))])}
	})
}

func (d *differ) listxattr() {
	p, size := d.pick(anyEntry), oneOf(d.Rand, 0, 4, 256, 256)
	// Btrfs shows users the names that are root's, against xattr(7). CFS does not, on any file system.
	var fs unix.Statfs_t
	if d.user.UID != 0 && unix.Fstatfs(d.sides[0].dir(p), &fs) == nil && fs.Type == unix.BTRFS_SUPER_MAGIC {
		return
	}
	d.do(fmt.Sprintf("listxattr %v into %d", p, size), func(s *side) outcome {
		var n int
		err := inDirectory(func() (err error) { n, err = unix.Llistxattr(p.path, s.buf[:size]); return })(s.dir(p))
		return outcome{err: err, text: fmt.Sprint(n, xattrNames(s.buf[:max(0, min(n, size))]))}
	})
}

func (d *differ) removexattr() {
	p, name := d.pick(anyEntry), d.xattrName()
	d.change("removexattr", p, name, inDirectory(func() error { return unix.Lremovexattr(p.path, name) }))
}
