package image

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/inspect"
	"ssi/internal/proc"
	"ssi/internal/sys"
)

// others is what the other processes of this machine have.
type others struct {
	but    func(pid int) bool
	files  map[string][]holder             // by what their links say; with listed, a cache
	listed map[uint64][]inspect.Descriptor // by inode number; nil without an Inspector
	mapped map[string]int                  // a process, by device and inode as in proc_pid_maps(5)
}

// holder is a descriptor of a process.
type holder struct{ pid, fd int }

func holderOf(d inspect.Descriptor) holder { return holder{int(d.PID), int(d.FD)} }

func (h holder) path() string { return pathOf(h.pid, "fd/"+strconv.Itoa(h.fd)) }

// same reports whether two are of one open file description.
func (h holder) same(o holder) bool {
	order, err := sys.Compare(h.pid, o.pid, sys.KcmpFile, h.fd, o.fd)
	return err == nil && order == 0
}

// shareable reports whether it may matter that others have a file, too.
func (f *openFile) shareable() bool {
	return !isOfKernel(f) && !strings.HasPrefix(f.link, "/dev/pts/") &&
		!slices.Contains([]string{"/dev/null", "/dev/zero", "/dev/urandom", "/dev/tty"}, f.link)
}

// flags is those of open(2), unless it was closed.
func (h holder) flags() (flags int, open bool) {
	info, err := proc.File(h.pid, "fdinfo/"+strconv.Itoa(h.fd))
	return int(number(info, "flags", 8)), err == nil
}

// may reports whether it has an access mode, or both.
func (h holder) may(mode int) bool {
	flags, open := h.flags()
	return open && flags&unix.O_PATH == 0 && (flags&unix.O_ACCMODE == mode || flags&unix.O_ACCMODE == unix.O_RDWR)
}

// isEnd reports whether a descriptor of a FIFO can read or write. The server of a CFS has others, with the same link.
func (h holder) isEnd() bool {
	flags, open := h.flags()
	return open && flags&unix.O_PATH == 0
}

// pids is these processes.
func (o *others) pids() []int {
	all, err := proc.Numbers("/proc/.local") // in the process space
	if err != nil {
		all, _ = proc.Numbers("/proc")
	}
	return slices.DeleteFunc(all, o.but)
}

// findOthers looks at their descriptors, once. This process is one of them, so it must not hold any for the snapshot
// meanwhile.
func (s *Snapshot) findOthers() {
	o := s.others
	if o.files != nil {
		return
	}
	if o.files = map[string][]holder{}; s.survey.inspector != nil {
		if listed, err := s.listDescriptors(s.survey.inspector); err == nil {
			o.listed = listed
			return
		}
	}
	o.readLinks()
}

// listDescriptors returns at least those about which others will be asked.
func (s *Snapshot) listDescriptors(in *inspect.Inspector) (map[uint64][]inspect.Descriptor, error) {
	if s.set != nil || slices.ContainsFunc(s.open, (*openFile).carries) { // not all files are known yet
		return in.Descriptors(0)
	}
	inodes, anonymous, files := map[uint64]bool{}, map[uint64]bool{}, map[uint64]bool{}
	for _, f := range s.open {
		if strings.HasPrefix(f.link, "anon_inode:") { // most of these have one inode in common
			anonymous[f.inode] = true
		} else if f.shareable() {
			inodes[f.inode] = true
		}
	}
	if s.taskEnds {
		inodes[pidfdInode(s.p.PID)] = true
	}
	for _, a := range s.areas {
		if a.has("ms") {
			inodes[a.inode()] = true
		}
	}
	if len(anonymous) > 0 {
		own, err := in.Descriptors(s.p.PID)
		if err != nil {
			return nil, err
		}
		for inode := range anonymous {
			for _, d := range own[inode] {
				files[d.File] = true
			}
		}
	}
	return in.Holders(inodes, files)
}

// readLinks lists all their descriptors from proc(5).
func (o *others) readLinks() {
	var link [unix.PathMax]byte
	for _, pid := range o.pids() {
		dir, err := os.Open(pathOf(pid, "fd"))
		if err != nil { // it has ended
			continue
		}
		names, _ := dir.Readdirnames(-1)
		for _, name := range names {
			if n, err := unix.Readlinkat(int(dir.Fd()), name, link[:]); err == nil {
				fd, _ := strconv.Atoi(name) // the kernel has written it
				o.files[string(link[:n])] = append(o.files[string(link[:n])], holder{pid, fd})
			}
		}
		_ = dir.Close()
	}
}

// holders returns their descriptors with a link. inode is the file's number in proc_pid_fdinfo(5) or
// proc_pid_maps(5), which can differ from that of stat(2). The result for a link never changes.
func (o *others) holders(link string, inode uint64) []holder {
	found, known := o.files[link]
	if known || o.listed == nil {
		return found
	}
	o.files[link] = o.withLink(link, inode)
	return o.files[link]
}

func (o *others) withLink(link string, inode uint64) (found []holder) {
	for _, d := range o.listed[inode] {
		if h := holderOf(d); !o.but(h.pid) {
			if its, _ := os.Readlink(h.path()); its == link { // else it was closed, or is of another file system
				found = append(found, h)
			}
		}
	}
	return found
}

// sharer is a process that has the same open file description, or 0.
func (o *others) sharer(f *openFile) int {
	// When the descriptors were listed, the number of this daemon's own duplicate may have been another file's.
	shares := func(h holder) bool { return f.same(h) && h != f.holder && (h.fd != f.own || h.pid != os.Getpid()) }
	if o.listed == nil {
		for _, h := range o.files[f.link] {
			if shares(h) {
				return h.pid
			}
		}
		return 0
	}
	listed := o.listed[f.inode]
	own := slices.IndexFunc(listed, func(d inspect.Descriptor) bool { return !f.Passed && holderOf(d) == f.holder })
	for _, d := range listed {
		if h := holderOf(d); (own < 0 || d.File == listed[own].File) && !o.but(h.pid) && shares(h) {
			return h.pid
		}
	}
	return 0
}

// Inheritors is the children of a process that still have, beside the standard streams, an open file of it.
func Inheritors(pid int) []int32 {
	fds, _ := proc.Numbers(pathOf(pid, "fd")) // it has ended
	return slices.DeleteFunc(proc.Children(int32(pid)), func(child int32) bool {
		return !slices.ContainsFunc(fds, func(fd int) bool {
			f := &openFile{holder: holder{pid, fd}}
			if fd <= 2 || !f.same(holder{int(child), fd}) {
				return false
			}
			f.link, _ = os.Readlink(f.path()) // else it was closed
			return f.shareable()
		})
	})
}

// mapper returns one of them that has mapped an area.file, or 0.
func (o *others) mapper(file string) int {
	if o.mapped == nil {
		o.mapped = map[string]int{}
		for _, pid := range o.pids() {
			areas, _ := areasOf(pid, "maps")
			for _, a := range areas {
				o.mapped[a.file] = pid
			}
		}
	}
	return o.mapped[file]
}

// unused fails if one of them has an unlinked inode open or mapped. See holders for inode.
func (o *others) unused(in *Inode, inode uint64) error {
	by := o.mapper(fmt.Sprintf("%02x:%02x %d", unix.Major(in.Device), unix.Minor(in.Device), in.Number))
	holders := o.files[string(in.Path)]
	if o.listed != nil { // unlinked files can have the same link
		holders = o.withLink(string(in.Path), inode)
	}
	for _, h := range holders {
		var st unix.Stat_t
		if unix.Stat(h.path(), &st) == nil && st.Dev == in.Device && st.Ino == in.Number {
			by = h.pid
		}
	}
	return sharedWith(by)
}

// sharedWith is the error about what another process has, too; nil for 0.
func sharedWith(pid int) error {
	if pid == 0 {
		return nil
	}
	return fmt.Errorf("it is shared with process %d", pid)
}
