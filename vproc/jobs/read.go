package jobs

import (
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/internal/usock"
	"ssi/vproc/socket"
)

// ptsMajor is the major device number of pseudoterminal slaves.
const ptsMajor = 136

// Read describes a process, except for its ties to other nodes. It returns false if the process has exited.
// addresses are those of the node's services.
func Read(pid int32, addresses []netip.Addr) (p Process, ok bool) {
	p.task = proc.Task(int(pid))
	status, err := proc.File(int(pid), "status")
	if p.Relatives, ok = proc.LogicalRelativesOf(int32(p.task)); !ok || err != nil || p.State == 'Z' {
		return p, false
	}
	p.PID, p.Name = pid, string(proc.Field(append([]byte{'\n'}, status...), "Name"))
	_, _ = fmt.Sscan(string(proc.Field(status, "Uid")), &p.UID) // the kernel has written it
	p.Started = startTime(pid)
	p.Dir, _ = os.Readlink(fmt.Sprintf("/proc/%d/cwd", p.task)) // empty if it has exited
	var pts unix.Stat_t
	_ = unix.Stat(fmt.Sprintf("/proc/%d/root/dev/pts", p.task), &pts) // then it has no pseudoterminals
	p.Devpts = pts.Dev
	fds, _ := proc.Numbers(fmt.Sprintf("/proc/%d/fd", p.task)) // empty if it has exited
	for _, fd := range fds {
		p.readDescriptor(fd, addresses)
	}
	p.readMappings()
	p.readLoginRole()
	return p, true
}

// startTime returns a time that is not after the change time of any file that a process has written.
func startTime(pid int32) time.Time {
	const startField = 22 - 3          // of proc_pid_stat(5), counted from the state
	const tick = 10 * time.Millisecond // its unit, and the most by which the times of files are behind
	stat, _ := proc.File(int(pid), "stat")
	var ticks int64
	if f := proc.StatFields(stat); len(f) > startField { // otherwise it has exited
		ticks, _ = strconv.ParseInt(f[startField], 10, 64) // the kernel has written it
	}
	return time.Now().Add(time.Duration(ticks-1)*tick - sys.Boottime())
}

func (p *Process) readDescriptor(fd int, addresses []netip.Addr) {
	link, _ := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", p.task, fd)) // empty if it was closed
	switch number, isSlave := strings.CutPrefix(link, "/dev/pts/"); {
	case strings.HasPrefix(link, "pipe:"):
		if p.Shares = append(p.Shares, link); fd == 0 {
			p.Input = link
		} else if fd <= 2 {
			p.Outputs = append(p.Outputs, link)
		}
	case strings.HasPrefix(link, "socket:"):
		p.Shares = append(p.Shares, link)
		p.readSocket(fd, addresses)
	case link == proc.PidfdLink:
		info, _ := proc.File(p.task, "fdinfo/"+strconv.Itoa(fd))
		if pid, err := strconv.ParseInt(string(proc.Field(info, "Pid")), 10, 32); err == nil {
			p.Watches = append(p.Watches, int32(pid))
		}
	case link == "/dev/ptmx" || link == "/dev/pts/ptmx":
		info, _ := proc.File(p.task, "fdinfo/"+strconv.Itoa(fd))
		p.Masters = append(p.Masters, p.addTerminal(string(proc.Field(info, "tty-index"))))
	case isSlave && !strings.HasSuffix(number, " (deleted)"):
		p.Terminals = append(p.Terminals, p.addTerminal(number))
	case link == "/dev/console" || strings.HasPrefix(link, "/dev/tty"):
		p.Terminals = append(p.Terminals, p.Terminal)
	case strings.HasPrefix(link, "/"):
		switch fileType(p.task, fd) {
		case unix.S_IFIFO:
			p.Shares = append(p.Shares, link)
		case unix.S_IFREG, unix.S_IFDIR:
			p.files = append(p.files, namedFile{link, fd})
		}
	}
}

// fileType returns the S_IFMT bits of an open file, or 0 if it was closed.
func fileType(pid, fd int) uint16 {
	var x unix.Statx_t
	path := fmt.Sprintf("/proc/%d/fd/%d", pid, fd)
	_ = unix.Statx(unix.AT_FDCWD, path, unix.AT_STATX_DONT_SYNC, unix.STATX_TYPE, &x)
	return x.Mode & unix.S_IFMT
}

// addTerminal returns the device number of a pseudoterminal, as in proc_pid_stat(5).
func (p *Process) addTerminal(number string) int32 {
	n, _ := strconv.ParseUint(number, 10, 32) // the kernel has written it
	p.Shares = append(p.Shares, fmt.Sprint("pts:", p.Devpts, ":", number))
	return int32(unix.Mkdev(ptsMajor, uint32(n)))
}

// readSocket adds the name of a socket's connection, if the peer may be on this node.
func (p *Process) readSocket(fd int, addresses []netip.Addr) {
	pidfd, err := proc.OpenTask(int(p.PID), p.task)
	if err != nil {
		return
	}
	defer func() { _ = unix.Close(pidfd) }()
	own, err := unix.PidfdGetfd(pidfd, fd, 0)
	if err != nil {
		return
	}
	defer func() { _ = unix.Close(own) }()
	name, _ := unix.Getsockname(own) // then it is of no known family
	peer, unconnected := unix.Getpeername(own)
	switch name.(type) {
	case *unix.SockaddrUnix:
		// A datagram socket's peer is usually a logger, which does not join its clients.
		kind, _ := unix.GetsockoptInt(own, unix.SOL_SOCKET, unix.SO_TYPE)
		_, peerName := usock.Names(own)
		if d, err := usock.Diagnose(own); err == nil && d.Peer != 0 && (kind != unix.SOCK_DGRAM || peerName == "") {
			p.Shares = append(p.Shares, fmt.Sprintf("socket:[%d]", d.Peer))
		}
	case *unix.SockaddrInet4, *unix.SockaddrInet6:
		// A local client of a service has its address at both ends, and must not drag the service along.
		if a := socket.AddrOf(name).Addr().Unmap(); slices.Contains(addresses, a) &&
			a != socket.AddrOf(peer).Addr().Unmap() && !slices.Contains(p.Addresses, a) {
			p.Addresses, p.Shares = append(p.Addresses, a), append(p.Shares, a.String())
		}
		if p.Network = true; unconnected == nil {
			a, b := endpoint(name), endpoint(peer)
			p.Shares = append(p.Shares, min(a, b)+" "+max(a, b))
		} else if a := socket.AddrOf(name); a.Port() != 0 {
			p.Listens = p.Listens || a.Addr().Unmap().IsLoopback() || a.Addr().Unmap().IsUnspecified()
		}
	}
}

func endpoint(name unix.Sockaddr) string {
	a := socket.AddrOf(name)
	return fmt.Sprint(a.Addr().Unmap(), ":", a.Port())
}

// readMappings adds the shared memory that is not a named file.
func (p *Process) readMappings() {
	maps, _ := proc.File(p.task, "maps") // empty if it has exited
	for line := range strings.Lines(string(maps)) {
		const rights, device, inode = 1, 3, 4
		if f := strings.Fields(line); strings.HasSuffix(line, " (deleted)\n") && strings.HasSuffix(f[rights], "s") {
			p.Shares = append(p.Shares, f[device]+" "+f[inode])
		}
	}
}
