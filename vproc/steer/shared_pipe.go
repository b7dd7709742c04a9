package steer

import (
	"fmt"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/ipc/relay"
)

// A parent and its child that meet on a node wait for each other without rexecd, so only the kernel can keep their
// writes to a pipe in order. The one that arrives later therefore gets the other's substitute, as if it had inherited
// that. Its own link serves if the relative has closed the pipe, and otherwise ends at once.

// findSharedPipe describes the links by which the target already writes to a pipe of this node, or returns nil.
func (d *Departure) findSharedPipe(fd int, sub *Substitute) *SharedPipe {
	flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0)
	if err != nil || sub.Type != 0 || !sub.Writes || flags&unix.O_ASYNC != 0 { // each process has its own F_SETOWN
		return nil
	}
	links := d.s.c.Links.LentTo(d.to, fd, d.uid)
	if len(links) == 0 {
		return nil
	}
	own, _ := proc.RelativesOf(int32(d.pid))
	return &SharedPipe{Links: links, Relatives: append(proc.Children(int32(d.pid)), own.Parent), Flags: int32(flags)}
}

// sharePipe returns a copy of a relative's substitute, or -1.
func (a *Arrival) sharePipe(p *SharedPipe) int {
	for _, number := range p.GetLinks() {
		l := a.s.c.Links.BeginShare(number)
		if l == nil {
			continue
		}
		for _, pid := range p.Relatives {
			if fd := copyPipe(int(pid), l, int(p.Flags)); fd >= 0 {
				a.shared = append(a.shared, l)
				return fd
			}
		}
		l.EndShare()
	}
	return -1
}

// copyPipe returns a copy of a process's descriptor of a link's pipe that has the given status flags, or -1.
func copyPipe(pid int, l *relay.Link, flags int) int {
	const compared = unix.O_ACCMODE | unix.O_NONBLOCK | unix.O_DIRECT | unix.O_ASYNC | unix.O_APPEND
	pidfd, err := proc.OpenTask(pid, proc.Task(pid))
	if err != nil {
		return -1
	}
	defer func() { _ = unix.Close(pidfd) }()
	for _, theirs := range proc.DescriptorsOf(pid, fmt.Sprintf("pipe:[%d]", l.Inode())) {
		fd, err := unix.PidfdGetfd(pidfd, theirs, 0)
		if err != nil {
			continue
		}
		if got, _ := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0); l.Has(fd) && got&compared == flags&compared {
			return fd
		}
		_ = unix.Close(fd)
	}
	return -1
}
