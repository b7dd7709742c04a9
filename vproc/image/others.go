package image

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
)

// others is what the other processes of this machine have.
type others struct {
	but    func(pid int) bool
	files  map[string][]holder // by what their links say
	mapped map[string]int      // a process, by device and inode as in proc_pid_maps(5)
}

// holder is a descriptor of a process.
type holder struct{ pid, fd int }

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

// pids is these processes.
func (o *others) pids() []int {
	all, err := proc.Numbers("/proc/.local") // in the process space
	if err != nil {
		all, _ = proc.Numbers("/proc")
	}
	return slices.DeleteFunc(all, o.but)
}

// find looks at their descriptors. This process is one of them, so it must not hold any for the snapshot meanwhile.
func (o *others) find() {
	if o.files != nil {
		return
	}
	o.files = map[string][]holder{}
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

// sharer is a process that has the same open file description, or 0.
func (o *others) sharer(f *openFile) int {
	for _, h := range o.files[f.link] {
		if f.same(h) {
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

// unused fails if one of them has an unlinked inode open or mapped.
func (o *others) unused(in *Inode) error {
	o.find()
	if o.mapped == nil {
		o.mapped = map[string]int{}
		for _, pid := range o.pids() {
			areas, _ := areasOf(pid, "maps")
			for _, a := range areas {
				o.mapped[a.file] = pid
			}
		}
	}
	by := o.mapped[fmt.Sprintf("%02x:%02x %d", unix.Major(in.Device), unix.Minor(in.Device), in.Number)]
	for _, h := range o.files[string(in.Path)] {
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
