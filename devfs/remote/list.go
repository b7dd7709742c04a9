package remote

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"path"
	"strconv"
	"strings"
	"unicode/utf8"

	"golang.org/x/sys/unix"

	"ssi/devfs/class"
	"ssi/internal/ctxnode"
	"ssi/internal/id"
	"ssi/internal/sys"
)

const (
	// OwnDir is the directory of /dev in which the kernel puts the character devices that stand for those of other
	// nodes. Other nodes are not told of it.
	OwnDir = "ssi"
	// FirstDisk is the first number of nbd for the disks of other nodes, of which they are not told either.
	FirstDisk = 1024

	maxEntries = 16384
	maxDepth   = 8
)

// List asks a node what is in a directory of its /dev.
func List(ctx context.Context, nodes Nodes, n id.Node, r *ListRequest) ([]*Entry, error) {
	var l Listing
	if err := nodes.Call(ctx, n, methodList, r, &l); err != nil {
		return nil, err
	}
	if l.Errno != 0 {
		return nil, unix.Errno(l.Errno)
	}
	return l.Entries, nil
}

func (s *Server) list(_ context.Context, r *ListRequest) (*Listing, error) {
	l, depth := &Listing{}, 0
	if r.Deep {
		depth = maxDepth
	}
	l.Errno = uint32(sys.Errno(s.walk(l, r.Dir, r.Only, "", depth)))
	if r.Deep {
		s.addUsers(l)
	}
	return l, nil
}

// beneath opens a path below /dev that has no link in it.
func (s *Server) beneath(name string, flags uint64) (int, error) {
	if !fs.ValidPath(name) {
		return -1, unix.ENOENT
	}
	return unix.Openat2(unix.AT_FDCWD, path.Join(s.c.Dev, name),
		&unix.OpenHow{Flags: flags | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_SYMLINKS})
}

func (s *Server) walk(l *Listing, dir, only, prefix string, depth int) error {
	fd, err := s.beneath(dir, unix.O_RDONLY|unix.O_DIRECTORY)
	if err != nil {
		return err
	}
	f := os.NewFile(uintptr(fd), dir)
	defer func() { _ = f.Close() }()
	names := []string{path.Base(only)}
	if only == "" {
		names, _ = f.Readdirnames(maxEntries) // a directory that is going is empty
	}
	for _, name := range names {
		if len(l.Entries) == maxEntries {
			break
		}
		if !fs.ValidPath(name) || hidden(path.Join(dir, name)) {
			continue
		}
		e := s.entry(fd, name)
		if e == nil {
			continue
		}
		e.Name = prefix + name
		l.Entries = append(l.Entries, e)
		if depth > 0 && e.Mode&(unix.S_IFMT|0o005) == unix.S_IFDIR|0o005 {
			_ = s.walk(l, path.Join(dir, name), "", e.Name+"/", depth-1) // it has just gone
		}
	}
	return nil
}

// hidden reports whether a path is no device of this node, nor leads to one.
func hidden(name string) bool {
	return OfOthers(name) || name == OwnDir || name == "shm" || name == "mqueue" || name == "hugepages" ||
		name == ctxnode.LocalName || !utf8.ValidString(name)
}

// OfOthers reports whether a path is that of a device of nbd that stands for a disk of another node, or of a partition
// of one.
func OfOthers(name string) bool {
	number, is := strings.CutPrefix(path.Base(name), "nbd")
	number, _, _ = strings.Cut(number, "p")
	n, _ := strconv.Atoi(number) // else 0
	return is && n >= FirstDisk
}

// entry describes a name; nil if it means nothing to another node.
func (s *Server) entry(dir int, name string) *Entry {
	var st unix.Stat_t
	if unix.Fstatat(dir, name, &st, unix.AT_SYMLINK_NOFOLLOW) != nil {
		return nil
	}
	e := &Entry{Mode: st.Mode, User: st.Uid, Group: st.Gid, Modified: st.Mtim.Nano(), Number: st.Rdev}
	switch st.Mode & unix.S_IFMT {
	case unix.S_IFDIR:
	case unix.S_IFCHR:
		e.Class = string(s.classOf(&st))
	case unix.S_IFBLK:
		sectors, _ := strconv.ParseUint(s.attribute(st.Rdev, "size"), 10, 64) // else there is no such disk
		e.Class, e.Size = string(class.Disk), sectors*512
	case unix.S_IFLNK:
		var b [unix.PathMax]byte
		n, err := unix.Readlinkat(dir, name, b[:])
		e.Target = string(b[:max(n, 0)])
		if err != nil || hidden(e.Target) || path.IsAbs(e.Target) && !strings.HasPrefix(e.Target, "/dev/") &&
			!strings.HasPrefix(e.Target, "/proc/self/") {
			return nil
		}
	default:
		return nil
	}
	return e
}

func (s *Server) classOf(st *unix.Stat_t) class.Class {
	if st.Mode&unix.S_IFMT == unix.S_IFBLK {
		return class.Disk
	}
	at := fmt.Sprintf("%s/dev/char/%d:%d", s.c.Sys, unix.Major(st.Rdev), unix.Minor(st.Rdev))
	name, _ := os.Readlink(at) // sysfs does not know all
	subsystem, _ := os.Readlink(at + "/subsystem")
	return class.Of(st.Rdev, subsystem[strings.LastIndexByte(subsystem, '/')+1:], path.Base(name))
}

func (s *Server) inSysfs(disk uint64, name string) string {
	return fmt.Sprintf("%s/dev/block/%d:%d/%s", s.c.Sys, unix.Major(disk), unix.Minor(disk), name)
}

// attribute is one that sysfs has of a disk, or empty.
func (s *Server) attribute(disk uint64, name string) string {
	b, _ := os.ReadFile(s.inSysfs(disk, name))
	return strings.TrimSpace(string(b))
}

// identity is what tells a disk from others, or a partition.
func (s *Server) identity(disk uint64) string {
	all, whole := []string{s.attribute(disk, "size"), s.attribute(disk, "start")}, ""
	if s.attribute(disk, "partition") != "" {
		whole = "../"
	}
	for _, name := range []string{"wwid", "serial", "device/wwid", "device/serial", "dm/uuid", "md/uuid",
		"loop/backing_file"} {
		all = append(all, s.attribute(disk, whole+name))
	}
	return fmt.Sprintf("%q", all)
}
