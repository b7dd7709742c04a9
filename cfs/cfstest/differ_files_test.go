package cfstest_test

import (
	"errors"
	"fmt"
	"strings"

	"golang.org/x/sys/unix"
)

const page = 4096

func (d *differ) fileKinds() []kind {
	return []kind{
		{"create", 9, d.create}, {"open", 7, d.openFile}, {"opendir", 3, d.openDirectory}, {"tmpfile", 1, d.tmpfile},
		{"close", 3, d.onHeld(false, d.closeSlot)}, {"fstat", 6, d.onHeld(false, d.fstat)},
		{"fchange", 3, d.onHeld(false, d.changeHeld)}, {"fsync", 1, d.onHeld(false, d.fsync)},
		{"flink", 2, d.onHeld(true, d.linkHeld)}, {"reopen", 1, d.onHeld(true, d.reopen)},
		{"write", 14, d.onHeld(true, d.write)}, {"read", 10, d.onHeld(true, d.read)},
		{"ftruncate", 3, d.onHeld(true, d.ftruncate)}, {"fallocate", 3, d.onHeld(true, d.fallocate)},
		{"seek", 3, d.onHeld(true, d.seek)}, {"copy", 3, d.onHeld(true, d.copyRange)},
		{"truncate", 2, d.truncate}, {"cat", 6, d.cat},
	}
}

func regular(f slot) bool { return f.kind == unix.S_IFREG }

// onHeld is an operation on a file that this node has open.
func (d *differ) onHeld(onlyRegular bool, op func(slot int)) func() {
	return func() {
		if i := d.held(func(f slot) bool { return regular(f) || !onlyRegular }); i >= 0 {
			op(i)
		}
	}
}

func flagNames(flags int) string {
	names := []string{[]string{"RDONLY", "WRONLY", "RDWR"}[flags&unix.O_ACCMODE]}
	for _, f := range []struct {
		bits int
		name string
	}{{unix.O_CREAT, "CREAT"}, {unix.O_EXCL, "EXCL"}, {unix.O_TRUNC, "TRUNC"}, {unix.O_APPEND, "APPEND"},
		{unix.O_DIRECT, "DIRECT"}, {unix.O_SYNC, "SYNC"}, {unix.O_PATH, "PATH"}, {unix.O_TMPFILE, "TMPFILE"},
		{unix.O_NOFOLLOW, "NOFOLLOW"}} {
		if flags&f.bits == f.bits {
			names = append(names, f.name)
		}
	}
	return strings.Join(names, "|")
}

func (d *differ) openFlags() int {
	return oneOf(d.Rand, unix.O_RDWR, unix.O_RDWR, unix.O_RDWR, unix.O_WRONLY, unix.O_RDONLY, unix.O_RDONLY) |
		oneOf(d.Rand, 0, 0, 0, 0, 0, 0, unix.O_APPEND, unix.O_APPEND, unix.O_DIRECT, unix.O_SYNC, unix.O_NOFOLLOW)
}

// special reports whether a place is a device, FIFO or socket: to open one is no business of a file system.
func (d *differ) special(p place) bool {
	var st unix.Stat_t
	err := unix.Fstatat(d.sides[0].dir(p), p.path, &st, 0)
	return err == nil && st.Mode&unix.S_IFMT != unix.S_IFREG && st.Mode&unix.S_IFMT != unix.S_IFDIR
}

// open opens a place into a slot, and returns that or -1.
func (d *differ) open(p place, flags int) int {
	if d.special(p) {
		return -1
	}
	mode := d.mode()
	return d.openBy(fmt.Sprint(p, " ", octal(mode)), p.from, flags, func(s *side, flags int) (int, error) {
		return unix.Openat(s.dir(p), p.path, flags, mode)
	})
}

// openBy fills any slot but spare.
func (d *differ) openBy(what string, spare, flags int, open func(s *side, flags int) (int, error)) int {
	i := d.IntN(slots)
	if i == spare {
		i = (i + 1) % slots
	}
	if d.slots[i].node != 0 {
		d.closeSlot(i)
	}
	var st unix.Stat_t
	if !d.do(fmt.Sprintf("#%d = open %s %s", i, what, flagNames(flags)), func(s *side) (o outcome) {
		if s.fds[i], o.err = open(s, flags|unix.O_CLOEXEC|unix.O_NONBLOCK); o.err != nil {
			return o
		}
		err := unix.Fstat(s.fds[i], &st)
		s.inos[i] = st.Ino
		return d.status(s, &st, err)
	}) {
		return -1
	}
	d.slots[i] = slot{d.node, st.Mode & unix.S_IFMT, flags}
	return i
}

func (d *differ) closeSlot(i int) {
	node := d.node
	d.node = d.slots[i].node
	d.try(fmt.Sprintf("close #%d", i), func(s *side) error {
		d.slots[i] = slot{}
		return unix.Close(s.fds[i])
	})
	d.node = node
}

func (d *differ) create() {
	p := d.pick(anyName)
	i := d.open(p, d.openFlags()|unix.O_CREAT|oneOf(d.Rand, 0, unix.O_EXCL, unix.O_TRUNC))
	if i >= 0 && regular(d.slots[i]) && d.chance(60) {
		d.write(i)
	}
	if i >= 0 && d.chance(40) {
		d.closeSlot(i)
	}
	d.changed(p)
}

func (d *differ) openFile() {
	d.open(d.pick(unix.DT_REG), d.openFlags()|oneOf(d.Rand, 0, 0, 0, 0, 0, unix.O_TRUNC))
}

// openDirectory: O_PATH holds a directory as a working directory does, without a word to the file system.
func (d *differ) openDirectory() {
	flags := oneOf(d.Rand, 0, unix.O_PATH)
	if without("cwd") {
		flags = 0
	}
	d.open(d.pick(unix.DT_DIR), unix.O_DIRECTORY|flags)
}

func (d *differ) tmpfile() {
	// In a removed directory each file system has an errno of its own.
	if p := d.pick(unix.DT_DIR); p.from == fromTop || !d.sides[0].removed(p.from, "") {
		d.open(p, unix.O_TMPFILE|unix.O_RDWR|oneOf(d.Rand, 0, 0, 0, unix.O_EXCL))
	}
}

func (s *side) magicLink(i int) string { return fmt.Sprint("/proc/thread-self/fd/", s.fds[i]) }

func (d *differ) reopen(i int) {
	d.openBy(fmt.Sprintf("#%d", i), i, d.openFlags()&^unix.O_NOFOLLOW, func(s *side, flags int) (int, error) {
		return unix.Open(s.magicLink(i), flags, 0)
	})
}

func (d *differ) linkHeld(i int) {
	to := d.pick(anyName)
	d.try(fmt.Sprintf("link #%d to %v", i, to), func(s *side) error {
		return unix.Linkat(unix.AT_FDCWD, s.magicLink(i), s.dir(to), to.path, unix.AT_SYMLINK_FOLLOW)
	})
	d.changed(to)
}

func (d *differ) fstat(i int) {
	d.do(fmt.Sprintf("fstat #%d", i), func(s *side) outcome {
		var st unix.Stat_t
		return d.status(s, &st, unix.Fstat(s.fds[i], &st))
	})
}

func (d *differ) changeHeld(i int) {
	switch d.IntN(3) {
	case 0:
		mode := d.mode()
		d.try(fmt.Sprintf("fchmod #%d %#o", i, mode), func(s *side) error { return unix.Fchmod(s.fds[i], mode) })
	case 1:
		uid, gid := d.owner()
		d.try(fmt.Sprintf("fchown #%d %d:%d", i, uid, gid), func(s *side) error { return unix.Fchown(s.fds[i], uid, gid) })
	default:
		value := stamp(make([]byte, 5), len(d.history))
		d.try(fmt.Sprintf("fsetxattr #%d", i), func(s *side) error { return unix.Fsetxattr(s.fds[i], "user.b", value, 0) })
	}
}

func (d *differ) fsync(i int) {
	sync := oneOf(d.Rand, unix.Fsync, unix.Fdatasync)
	d.try(fmt.Sprintf("fsync #%d", i), func(s *side) error { return sync(s.fds[i]) })
}

// extent is a range of a file; it is aligned if one of the slots asks for that.
func (d *differ) extent(of ...int) (offset int64, size int) {
	offset = d.Int64N(oneOf[int64](d.Rand, 1, 100, 3*page, 3*page, 20*page, 20*page, 300*page))
	size = 1 + d.IntN(oneOf(d.Rand, 10, 300, page, 3*page, 3*page, 20*page, maxIO-page))
	aligned := d.chance(20)
	for _, i := range of {
		aligned = aligned || d.slots[i].flags&unix.O_DIRECT != 0
	}
	if aligned {
		return offset &^ (page - 1), (size + page - 1) &^ (page - 1)
	}
	return offset, size
}

func (d *differ) write(i int) {
	offset, size := d.extent(i)
	step := len(d.history)
	d.do(fmt.Sprintf("pwrite #%d %d+%d", i, offset, size), func(s *side) outcome {
		n, err := unix.Pwrite(s.fds[i], stamp(s.buf[:size], step), offset)
		return outcome{err: err, text: fmt.Sprint(n)}
	})
}

func (d *differ) read(i int) {
	offset, size := d.extent(i)
	d.do(fmt.Sprintf("pread #%d %d+%d", i, offset, size), func(s *side) outcome {
		n, err := unix.Pread(s.fds[i], s.buf[:size], offset)
		return outcome{err, fmt.Sprint(n), s.buf[:max(n, 0)]}
	})
}

// cat opens, reads and closes without asking for attributes.
func (d *differ) cat() {
	p := d.pick(unix.DT_REG)
	if d.special(p) {
		return
	}
	d.do(fmt.Sprint("cat ", p), func(s *side) outcome {
		fd, err := unix.Openat(s.dir(p), p.path, unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
		if err != nil {
			return outcome{err: err}
		}
		defer unix.Close(fd)
		n, err := unix.Read(fd, s.buf)
		return outcome{err, fmt.Sprint(n), s.buf[:max(n, 0)]}
	})
}

func (d *differ) truncate() {
	p := d.pick(unix.DT_REG)
	size, _ := d.extent()
	var st unix.Stat_t
	if unix.Fstatat(d.sides[0].dir(p), p.path, &st, 0) == nil && st.Size == size {
		size++ // else file systems differ on the mtime
	}
	d.change("truncate", p, size, inDirectory(func() error { return unix.Truncate(p.path, size) }))
}

func (d *differ) ftruncate(i int) {
	size, _ := d.extent()
	d.try(fmt.Sprintf("ftruncate #%d %d", i, size), func(s *side) error { return unix.Ftruncate(s.fds[i], size) })
}

func (d *differ) fallocate(i int) {
	offset, size := d.extent()
	mode := oneOf[uint32](d.Rand, 0, unix.FALLOC_FL_KEEP_SIZE, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE,
		unix.FALLOC_FL_ZERO_RANGE, unix.FALLOC_FL_ZERO_RANGE|unix.FALLOC_FL_KEEP_SIZE)
	var fs unix.Statfs_t
	if unix.Fstatfs(d.sides[0].fds[i], &fs) == nil && fs.Type == unix.TMPFS_MAGIC {
		mode &^= unix.FALLOC_FL_ZERO_RANGE // which it refuses, when FUSE has taken the file's privileges already
	}
	d.try(fmt.Sprintf("fallocate #%d mode %#x %d+%d", i, mode, offset, size), func(s *side) error {
		return unix.Fallocate(s.fds[i], mode, offset, int64(size))
	})
}

// seek copies a file as cp(1) does, without its holes: where these are may differ, but not the copy.
func (d *differ) seek(i int) {
	if f := d.slots[i].flags; f&unix.O_DIRECT != 0 || f&unix.O_ACCMODE == unix.O_WRONLY || d.chance(30) {
		d.do(fmt.Sprintf("seek to the end of #%d", i), func(s *side) outcome {
			end, err := unix.Seek(s.fds[i], 0, unix.SEEK_END)
			return outcome{err: err, text: fmt.Sprint(end)}
		})
		return
	}
	d.do(fmt.Sprintf("read #%d between its holes", i), func(s *side) outcome {
		content, err := withoutHoles(s.fds[i])
		return outcome{err, fmt.Sprint(len(content)), content}
	})
}

func withoutHoles(fd int) (content []byte, err error) {
	grow := func(to int64) { content = append(content, make([]byte, max(0, int(to)-len(content)))...) }
	for hole := int64(0); ; {
		data, err := unix.Seek(fd, hole, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) {
			end, err := unix.Seek(fd, 0, unix.SEEK_END)
			grow(end)
			return content, err
		}
		if err == nil {
			hole, err = unix.Seek(fd, data, unix.SEEK_HOLE)
		}
		if err == nil && hole <= data {
			err = fmt.Errorf("data at %d end at %d: %w", data, hole, unix.ENXIO)
		}
		if err == nil {
			grow(hole)
			_, err = unix.Pread(fd, content[data:hole], data)
		}
		if err != nil {
			return nil, err
		}
	}
}

// copyRange goes on after a short copy, which any file system may make.
func (d *differ) copyRange(from int) {
	to := d.held(regular)
	if (d.slots[from].flags|d.slots[to].flags)&unix.O_DIRECT != 0 {
		return // the end of a file is not aligned
	}
	source, size := d.extent()
	target, _ := d.extent()
	if inos := d.sides[0].inos; inos[from] == inos[to] {
		// copy_file_range(2) specifies EINVAL for ranges that overlap. Whether the kernel tolerates an overlap beyond
		// the end of the file depends on the size that it has cached.
		size = min(size, int(max(source-target, target-source)))
	}
	d.do(fmt.Sprintf("copy #%d %d+%d to #%d %d", from, source, size, to, target), func(s *side) outcome {
		in, out := source, target
		for {
			n, err := unix.CopyFileRange(s.fds[from], &in, s.fds[to], &out, size-int(in-source), 0)
			if err != nil || n == 0 || int(in-source) == size || s.inos[from] == s.inos[to] {
				return outcome{err: err, text: fmt.Sprint(in - source)}
			}
		}
	})
}
