package gate

import (
	"bytes"
	"errors"
	"os"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"

	"ssi/internal/call"
	"ssi/internal/proc"
)

// Signals through a pidfd of the kernel's own are to stay in the kernel. A filter sees the number of a descriptor
// only, so what stands for a process elsewhere has a high number: pidfds of it, and the directories of processes in
// the clusterwide /proc, which killall(1) opens for pidfd_send_signal(2).

// directory ends an open(2) or openat(2) of a directory.
func (c *caught) directory(f *frame, m *taskMemory) {
	pid, ok := processPath(m, f.args[f.row.PID-1])
	if !ok {
		c.goOn()
		return
	}
	// A confined caller signals by its own kernel only, and may not even open it.
	if who, err := c.g.ids.once(c.n.TID); err != nil || who.by != free {
		c.goOn()
		return
	}
	dir, err := openForAll(m.proc+"/root", "proc", pid)
	if err != nil { // the kernel says it in its own words
		c.goOn()
		return
	}
	defer func() { _ = dir.Close() }()
	var fs unix.Statfs_t
	at, e := c.g.ids.number(c.n.TID)
	if e != 0 || unix.Fstatfs(int(dir.Fd()), &fs) != nil || fs.Type != unix.FUSE_SUPER_MAGIC {
		c.goOn()
		return
	}
	c.give(dir, at, false)
}

// openForAll opens a directory below root if everybody may: this process may more than the caller, who can have
// mounted or linked there what he likes.
func openForAll(root string, names ...string) (*os.File, error) {
	fd, err := unix.Open(root, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	for i := 0; err == nil; i++ {
		var st unix.Stat_t
		need := uint32(unix.S_IXOTH)
		if i == len(names) {
			need |= unix.S_IROTH
		}
		if err = unix.Fstat(fd, &st); err == nil && st.Mode&need != need {
			err = unix.EACCES
		}
		if err == nil && i == len(names) {
			return os.NewFile(uintptr(fd), names[i-1]), nil
		}
		parent := fd
		if err == nil {
			how := unix.O_DIRECTORY | unix.O_NOFOLLOW | unix.O_CLOEXEC
			if i < len(names)-1 {
				how |= unix.O_PATH
			}
			fd, err = unix.Openat(parent, names[i], how, 0)
		}
		_ = unix.Close(parent)
	}
	return nil, err
}

// processPath reads the PID from the path of the directory of a process in /proc.
func processPath(m memory, addr uint64) (pid string, ok bool) {
	const dir, longest = "/proc/", 10 // digits of a PID
	var b [len(dir) + longest + 2]byte
	n := min(len(b), pageSize-int(addr%pageSize)) // the next page may not be there
	if m.read(addr, b[:n]) != 0 || bytes.IndexByte(b[:n], 0) < 0 && m.read(addr+uint64(n), b[n:]) != 0 {
		return "", false
	}
	path, _, ended := bytes.Cut(b[:], []byte{0})
	name, ok := bytes.CutPrefix(path, []byte(dir))
	pid = string(bytes.TrimSuffix(name, []byte("/")))
	v, err := strconv.ParseUint(pid, 10, 31)
	return pid, ended && ok && err == nil && v > 0
}

// number is a free one of the caller's for what stands for a process elsewhere. EMFILE: there is none.
//
// Calls at the same time get different ones. A thread that takes the same number by itself, with dup2(2), loses either
// file; the kernel gives out numbers from below.
func (d *identities) number(tid uint32) (int, syscall.Errno) {
	limits, err := proc.LimitsOf(int(tid))
	if err != nil || len(limits) <= unix.RLIMIT_NOFILE {
		return 0, unix.EAGAIN
	}
	end := min(limits[unix.RLIMIT_NOFILE].Cur, call.EndFile)
	open := strconv.FormatUint(uint64(tid), 10) + "/fd/"
	for n := uint64(call.FirstFile); n < end; n++ {
		at := int(end - 1 - d.given.Add(1)%(end-call.FirstFile))
		var st unix.Stat_t
		if err := unix.Fstatat(d.dir, open+strconv.Itoa(at), &st, unix.AT_SYMLINK_NOFOLLOW); errors.Is(err,
			unix.ENOENT) {
			return at, 0
		}
	}
	return 0, unix.EMFILE
}
