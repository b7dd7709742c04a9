package shared

import (
	"fmt"
	"os"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
)

// descriptor is a file descriptor of a local process.
type descriptor struct{ pid, fd int }

// ownerSearch finds the processes that listen on sockets. It lasts for one round, and reads the descriptors of each
// process at most once.
type ownerSearch struct {
	// found has the results of this and earlier rounds, by socket inode.
	found map[uint32]*Listener
	// borrowing is held while a socket is copied. It delays bind(2), for which the copy could keep a name in use.
	borrowing sync.Locker

	read    map[int]bool
	sockets map[uint32]descriptor
}

// listener returns the owner of a listening socket. binder is the caller of bind(2), or nil if that call was not
// intercepted. It is also the result if no process has the socket.
func (o *ownerSearch) listener(inode uint32, binder *Listener) *Listener {
	l, known := o.found[inode]
	if known {
		return l
	}
	l = binder
	if d, ok := o.find(inode, int(binder.GetPid())); ok {
		l = &Listener{Pid: int32(d.pid), Owner: binder.GetOwner(), Private: underLocalView(d.pid)}
		if binder != nil { // otherwise borrowing would not delay its next bind(2)
			l.Pid = binder.Pid
			if c := o.credentials(inode, d); c != nil {
				l.Pid, l.Owner = c.Pid, &Owner{User: c.Uid, Group: c.Gid}
			}
		}
	}
	o.found[inode] = l
	return l
}

// find returns a descriptor of a socket. It tries the process likely first.
func (o *ownerSearch) find(inode uint32, likely int) (descriptor, bool) {
	const passes = 3 // a daemon may fork twice while it is being searched for
	o.readProcess(likely)
	for range passes {
		if _, ok := o.sockets[inode]; !ok {
			pids, _ := proc.Numbers("/proc")
			for _, pid := range pids {
				o.readProcess(pid)
			}
		}
	}
	d, ok := o.sockets[inode]
	return d, ok
}

// readProcess adds the sockets of a process to o.sockets.
func (o *ownerSearch) readProcess(pid int) {
	if o.read == nil {
		o.read, o.sockets = map[int]bool{}, map[uint32]descriptor{}
	} else if o.read[pid] {
		return
	}
	o.read[pid] = true
	fds, _ := proc.Numbers(fmt.Sprintf("/proc/%d/fd", pid)) // it may have exited
	for _, fd := range fds {
		var inode uint32
		link, _ := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", pid, fd))
		if _, err := fmt.Sscanf(link, "socket:[%d]", &inode); err == nil && o.sockets[inode].pid == 0 {
			o.sockets[inode] = descriptor{pid, fd}
		}
	}
}

// credentials returns what listen(2) recorded for SO_PEERCRED, or nil.
func (o *ownerSearch) credentials(inode uint32, d descriptor) *unix.Ucred {
	pidfd, err := unix.PidfdOpen(d.pid, 0)
	if err != nil {
		return nil
	}
	defer func() { _ = unix.Close(pidfd) }()
	o.borrowing.Lock()
	defer o.borrowing.Unlock()
	fd, err := unix.PidfdGetfd(pidfd, d.fd, 0)
	if err != nil {
		return nil
	}
	defer func() { _ = unix.Close(fd) }()
	c, err := unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED)
	if err != nil {
		return nil
	}
	if now, _ := sys.Inode(fd); uint32(now) != inode {
		return nil
	}
	return c
}

// underLocalView reports whether a process runs under localview. A service does not, although it has the same /proc.
func underLocalView(pid int) bool {
	mounts, _ := os.ReadFile(fmt.Sprintf("/proc/%d/mountinfo", pid)) // a zombie has none
	return proc.HasView(mounts) && proc.LocalView(pid)
}
