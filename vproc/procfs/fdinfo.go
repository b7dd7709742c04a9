package procfs

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/fuse"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/sys"
)

// The kernel does not record the locks that a FUSE server manages (fuse_setlk in fs/fuse/file.c), so they are missing
// from proc_pid_fdinfo(5). A caller that opens PID/fdinfo/N of such a file is led through directories of this file
// system. If the file has locks, it gets a copy with their lines; otherwise a link to the kernel's file. A
// caller that starts at a descriptor of a directory, or finds the PID in the kernel's cache (walkers.go), gets the
// kernel's file.

const (
	lockPrefix = "lock:\t"
	// selfDir takes the place of the thread in the ID of a hereInfoDir that is the name self, and acts as hereDir.
	selfDir = 1
)

func infoName(pid id.PID, fd int) string { return fmt.Sprintf("%d/fdinfo/%d", pid, fd) }

// infoPathOf splits a path that ends in PROCESS/fdinfo/N.
func infoPathOf(path string) (process string, fd int, ok bool) {
	before, number, found := strings.Cut(path, "/fdinfo/")
	fd, ok = descriptorOf(number)
	return before[strings.LastIndexByte(before, '/')+1:], fd, found && ok
}

// descriptorOf parses the name of a descriptor that fits into a node ID.
func descriptorOf(name string) (int, bool) {
	fd, ok := pidOf(name)
	return int(fd), ok || name == "0"
}

// namesLockable reports whether a path leads through name to the fdinfo of a file whose locks ssi manages.
func (t *tree) namesLockable(r *fuse.Request, name, path string) bool {
	process, fd, ok := infoPathOf(path)
	pid, _ := pidOf(process)
	if process == "self" {
		pid = t.threads.process(r.PID, t.processOf)
	}
	return ok && name == process && lockDevice(t.real, pid, fd) != 0
}

// opensInfo reports whether the caller of r is on its way to a file in fdinfo, and follows a link there.
func (t *tree) opensInfo(r *fuse.Request) bool {
	path, link := t.pathOfCall(r)
	_, _, ok := infoPathOf(path)
	return ok && !link
}

// lookupInfo answers a name in hereInfoDir.
func (t *tree) lookupInfo(r *fuse.Request, pid id.PID) {
	fd, ok := descriptorOf(r.Name)
	if !ok {
		r.Error(unix.ENOENT)
		return
	}
	t.wait(r, func(context.Context) {
		info, unreadable := t.readAsCaller(r, pid, infoName(pid, fd))
		all, err := withLocks(t.real, pid, fd, info)
		switch {
		case unreadable != nil || err == nil && len(all) == len(info): // the kernel answers
			t.foundHere(r, hereID(pid, id.PID(fd), hereInfo), 0)
		case err != nil:
			r.Error(sys.Errno(err))
		default:
			s := &answer{node: processID(0, pid).remote(fileLocked, 0), data: all, at: time.Now(),
				asker: asker{question: question{pid: pid, path: infoName(pid, fd)}, tid: r.PID}}
			t.answers.add(s)
			t.foundHere(r, s.node, 0)
		}
	})
}

// lockedInfo is a file that lookupInfo has made. Only its caller can reach it.
func (t *tree) lockedInfo(n uint64) (object, bool) {
	o := object{attr: fuse.Attr{Mode: open, Nlink: 1}}
	t.fill(&o, n)
	return o, o.content != nil
}

func readIn(real *os.File, path string) ([]byte, error) {
	f, err := openIn(int(real.Fd()), path, 0)
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }()
	return io.ReadAll(f)
}

// lockDevice returns st_dev of a descriptor if it is for a regular file on CFS or in /dev/shm, else 0. It asks no
// server.
func lockDevice(real *os.File, pid id.PID, fd int) uint64 {
	var st unix.Statx_t
	err := unix.Statx(int(real.Fd()), fmt.Sprintf("%d/fd/%d", pid, fd), unix.AT_STATX_DONT_SYNC, unix.STATX_TYPE, &st)
	if err != nil || st.Mode&unix.S_IFMT != unix.S_IFREG || st.Dev_major != 0 {
		return 0
	}
	mounts, _ := readIn(real, pidName(pid)+"/mountinfo") // empty if it has exited
	device := fmt.Sprintf("0:%d", st.Dev_minor)
	if !slices.ContainsFunc(proc.Mounts(string(mounts)), func(m proc.Mount) bool {
		return m.Dev == device && (m.Kind == api.KindCFS || m.Dir == "/dev/shm" && strings.HasPrefix(m.Kind, "fuse"))
	}) {
		return 0
	}
	return unix.Mkdev(0, st.Dev_minor)
}

// withLocks adds the managed locks to the kernel's fdinfo of a descriptor. It needs the rights of root.
func withLocks(real *os.File, pid id.PID, fd int, info []byte) ([]byte, error) {
	flags, err := strconv.ParseInt(string(proc.Field(info, "flags")), 8, 64)
	if err != nil || flags&unix.O_PATH != 0 {
		return info, nil //nolint:nilerr // no lock can be taken through it
	}
	device := lockDevice(real, pid, fd)
	if device == 0 {
		return info, nil
	}
	locks, err := describeLocks(pid, fd, device, int(flags), string(proc.Field(info, "ino")))
	if err != nil || len(locks) == 0 {
		return info, err
	}
	var all []byte
	for line := range bytes.Lines(info) {
		if rest, isLock := bytes.CutPrefix(line, []byte(lockPrefix)); isLock { // a lease, which comes last
			_, rest, _ = bytes.Cut(rest, []byte(": "))
			locks = append(locks, string(rest))
		} else {
			all = append(all, line...)
		}
	}
	for i, l := range locks {
		all = fmt.Appendf(all, "%s%d: %s", lockPrefix, i+1, l)
	}
	return all, nil
}

// describeLocks returns a line for each lock that show_fd_locks in fs/locks.c would list, without its number.
func describeLocks(pid id.PID, fd int, device uint64, flags int, inode string) (lines []string, _ error) {
	runtime.LockOSThread() // for sys.CFSSkipFlush
	defer runtime.UnlockOSThread()
	own, err := sys.CopyFile(int(pid), fd)
	if err != nil {
		return nil, unix.ENOENT // it has been closed
	}
	defer func() { _ = unix.Close(own) }()
	var st unix.Statx_t
	if unix.Statx(own, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_TYPE, &st) != nil ||
		unix.Mkdev(st.Dev_major, st.Dev_minor) != device {
		return nil, nil // the number has been reused
	}
	_, _ = unix.IoctlRetInt(own, sys.CFSSkipFlush) // /dev/shm does not need it
	held, err := sys.CFSHeldLocks(own)
	if errors.Is(err, unix.ENOTTY) || errors.Is(err, unix.EIO) { // the kernel has them; they have been lost
		return nil, nil
	}
	slices.SortStableFunc(held, func(a, b sys.CFSHeld) int { return cmp.Compare(rank(a), rank(b)) })
	for _, l := range held {
		if !l.Own || !l.FitsMode(flags) {
			continue
		}
		kind, mode, owner, end := "FLOCK ", "READ", int(l.PID), "EOF"
		if !l.Flock {
			ofFile, failed := l.BelongsTo(own)
			if kind, err = "POSIX ", cmp.Or(err, failed); ofFile {
				kind, owner = "OFDLCK", -1
			} else if owner != int(pid) {
				continue
			}
		}
		if l.Write {
			mode = "WRITE"
		}
		if l.Length() != 0 {
			end = strconv.FormatInt(l.End, 10)
		}
		lines = append(lines, fmt.Sprintf("%s ADVISORY  %s %d 00:%02x:%s %d %s\n", kind, mode, owner,
			unix.Minor(device), inode, l.Start, end))
	}
	return slices.Compact(lines), err
}

// rank puts the locks of flock(2) first, and the others in the order of their ranges.
func rank(l sys.CFSHeld) int64 {
	if l.Flock {
		return -1
	}
	return l.Start
}
