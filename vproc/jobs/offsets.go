package jobs

import (
	"fmt"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
)

// namedFile is a descriptor of a regular file or a directory.
type namedFile struct {
	link string
	fd   int
}

// descriptor is one of a process's files.
type descriptor struct {
	p  *Process
	fd int
}

// compare orders open file descriptions. A descriptor that has been closed equals none.
func (d descriptor) compare(other descriptor) int {
	order, err := sys.Compare(d.p.task, other.p.task, sys.KcmpFile, d.fd, other.fd)
	if err != nil {
		return -1
	}
	return order
}

// usesOffset reports whether the file offset decides where data is read or written.
func (d descriptor) usesOffset() bool {
	info, _ := proc.File(d.p.task, "fdinfo/"+strconv.Itoa(d.fd))
	flags, err := strconv.ParseUint(string(proc.Field(info, "flags")), 8, 32)
	return err == nil && flags&unix.O_PATH == 0 && flags&(unix.O_ACCMODE|unix.O_APPEND) != unix.O_WRONLY|unix.O_APPEND
}

// ReadOffsets adds to Shares the file offsets that several processes have in common, such as that of an inherited log.
func ReadOffsets(all []Process) {
	byLink := map[string][]descriptor{}
	for i := range all {
		for _, f := range all[i].files {
			byLink[f.link] = append(byLink[f.link], descriptor{&all[i], f.fd})
		}
	}
	for _, files := range byLink {
		slices.SortFunc(files, descriptor.compare)
		for i := 1; i < len(files); i++ {
			if a, b := files[i-1], files[i]; a.p != b.p && a.compare(b) == 0 && a.usesOffset() {
				name := fmt.Sprint("offset:", a.p.PID, ":", a.fd)
				a.p.Shares, b.p.Shares = append(a.p.Shares, name), append(b.p.Shares, name)
			}
		}
	}
}
