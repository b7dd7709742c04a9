package image

import (
	"fmt"
	"os"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
)

// others is what the other processes of this machine have.
type others struct {
	but    int
	files  map[string][]holder // by what their links say
	mapped map[string]int      // a process, by device and inode as in proc_pid_maps(5)
}

// holder is a descriptor of a process.
type holder struct{ pid, fd int }

// may reports whether it has an access mode, or both.
func (h holder) may(mode int) bool {
	info, _ := proc.File(h.pid, "fdinfo/"+strconv.Itoa(h.fd))
	has := int(number(info, "flags", 8)) & unix.O_ACCMODE
	return info != nil && (has == mode || has == unix.O_RDWR)
}

// pids is these processes.
func (o *others) pids() []int {
	all, err := proc.Numbers("/proc/.local") // in the process space
	if err != nil {
		all, _ = proc.Numbers("/proc")
	}
	return slices.DeleteFunc(all, func(pid int) bool { return pid == o.but })
}

// find looks at their descriptors. This process is one of them, so it must not hold any for the snapshot meanwhile.
func (o *others) find() {
	o.files = map[string][]holder{}
	for _, pid := range o.pids() {
		fds, _ := proc.Numbers(pathOf(pid, "fd")) // it has ended
		for _, fd := range fds {
			if link, err := os.Readlink(pathOf(pid, "fd/"+strconv.Itoa(fd))); err == nil {
				o.files[link] = append(o.files[link], holder{pid, fd})
			}
		}
	}
}

// sharer is a process that has the same open file description, or 0.
func (o *others) sharer(f *openFile) int {
	for _, h := range o.files[f.link] {
		if order, err := sys.Compare(o.but, h.pid, sys.KcmpFile, f.fd, h.fd); err == nil && order == 0 {
			return h.pid
		}
	}
	return 0
}

// unused fails if one of them has an unlinked inode open or mapped.
func (o *others) unused(in *Inode) error {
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
		if unix.Stat(pathOf(h.pid, "fd/"+strconv.Itoa(h.fd)), &st) == nil && st.Dev == in.Device &&
			st.Ino == in.Number {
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
	return fmt.Errorf("process %d has it, too", pid)
}
