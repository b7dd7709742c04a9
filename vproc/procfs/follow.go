package procfs

import (
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/fuse"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

// The kernel does not tell a file server whether who asks for a name follows a link there. The caller waits in the
// system call meanwhile, so proc(5) has its number and arguments.

// pathCall is how a system call names a file.
type pathCall struct {
	path  int    // the argument that is the path
	flags int    // the argument that are the flags; -1: it never follows a link at the end of the path
	stop  uint64 // the flag with which it does not
}

const never = -1

// pathCalls is the system calls that may want a link itself, or a file that the kernel does not have, by their numbers
// on x86-64 and on i386 (arch/x86/entry/syscalls).
func pathCalls(nr uint64, i386 bool) (c pathCall, ok bool) {
	const x64, x86 = 0, 1 << 16
	if i386 {
		nr += x86
	}
	switch nr {
	case x64 + 6, x64 + 89, x86 + 107, x86 + 196, x86 + 85: // lstat, readlink
		return pathCall{0, never, 0}, true
	case x64 + 267, x86 + 305: // readlinkat
		return pathCall{1, never, 0}, true
	case x64 + 2, x86 + 5: // open
		return pathCall{0, 1, unix.O_NOFOLLOW}, true
	case x64 + 257, x86 + 295: // openat
		return pathCall{1, 2, unix.O_NOFOLLOW}, true
	case x64 + 262, x86 + 300: // newfstatat, fstatat64
		return pathCall{1, 3, unix.AT_SYMLINK_NOFOLLOW}, true
	case x64 + 332, x86 + 383: // statx
		return pathCall{1, 2, unix.AT_SYMLINK_NOFOLLOW}, true
	}
	return pathCall{}, false
}

// syscallOf returns /proc/TID/syscall of the caller of r.
func (t *tree) syscallOf(r *fuse.Request) []byte {
	buf := make([]byte, 256)
	return asleep(func() []byte { return buf[:t.threads.call(t.real, r.PID, buf)] }, time.Sleep)
}

// openFlags returns the flags of the open or openat call that caused r, or 0.
func (t *tree) openFlags(r *fuse.Request) uint64 {
	call := proc.ParseSyscall(t.syscallOf(r))
	if c, ok := pathCalls(uint64(call.Nr), call.SP>>32 == 0); ok && c.stop == unix.O_NOFOLLOW {
		return call.Args[c.flags]
	}
	return 0
}

// pathOfCall returns the path in the system call that caused r, or "". link is as for wantsLink.
func (t *tree) pathOfCall(r *fuse.Request) (path string, link bool) {
	at, link := wantsLink(t.syscallOf(r))
	if at == 0 {
		return "", false
	}
	text, _ := sys.ReadText(int(r.PID), at, unix.PathMax, unix.ENAMETOOLONG)
	return string(text), link
}

// stops reports whether the caller of r wants what name is itself, and not where it leads if it is a link; or one of
// our own files in there, which may also be a corrected stat. If that is not known, it follows, as most do.
func (t *tree) stops(r *fuse.Request, name string) bool {
	stops, _ := t.stopsOrLocks(r, name)
	return stops
}

// stopsOrLocks is stops. It also reports whether the caller is on its way to an fdinfo that may have locks.
func (t *tree) stopsOrLocks(r *fuse.Request, name string) (stops, locks bool) {
	path, link := t.pathOfCall(r)
	dir, last := filepath.Split(path)
	dir = filepath.Base(dir)
	served := (dir == name || dir == "self") &&
		(ours(last) || last == files[fileStat].name && t.namesMigrated(r, name))
	// with a slash behind it, it is followed
	return link && last == name || served,
		!link && dir == files[fileFDInfo].name && t.namesLockable(r, name, path)
}

const (
	// firstNap and lastNap are how long a caller is given to wait for its answer, first and last.
	firstNap = 20 * time.Microsecond
	lastNap  = 2 * time.Millisecond
)

// asleep is what look says of a caller once that waits for its answer: who asks wakes this process, and may be
// interrupted by it before it sleeps itself.
func asleep(look func() []byte, nap func(time.Duration)) []byte {
	for d := firstNap; ; d = retry.Next(d, 2*lastNap) {
		line := look()
		if d > lastNap || string(line) != "running\n" {
			return line
		}
		nap(d)
	}
}

// threads is the files that tell what the last callers do: to open one takes longer than to read it.
type threads [16]struct {
	mu   sync.Mutex
	tid  uint32 // 0: nobody
	file int    // /proc/TID/syscall; it stays that of this thread when the number is given out again
	pid  id.PID // its process; 0: not known
}

// call reads into buf in which system call a thread is, and returns how long that is; 0: not known. real is the plain
// proc(5).
func (s *threads) call(real *os.File, tid uint32, buf []byte) int {
	c := &s[tid%uint32(len(s))]
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.tid == tid && tid != 0 {
		if n, err := unix.Pread(c.file, buf, 0); err == nil {
			return n
		}
	}
	if c.tid != 0 {
		_ = unix.Close(c.file)
		c.tid = 0
	}
	if tid == 0 {
		return 0
	}
	fd, err := proc.OpenSyscall(int(real.Fd()), int(tid))
	if err != nil {
		return 0
	}
	c.tid, c.file, c.pid = tid, fd, 0
	n, err := unix.Pread(fd, buf, 0)
	if err != nil {
		return 0
	}
	return n
}

// process is the process of a thread that call has just found, by find if it is not known.
func (s *threads) process(tid uint32, find func(tid uint32) id.PID) id.PID {
	c := &s[tid%uint32(len(s))]
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.tid != tid {
		return find(tid)
	}
	if c.pid == 0 {
		c.pid = find(tid)
	}
	return c.pid
}

// close closes the files; nobody may call any more.
func (s *threads) close() {
	for i := range s {
		if c := &s[i]; c.tid != 0 {
			_ = unix.Close(c.file)
			c.tid = 0
		}
	}
}

// wantsLink is the address of the path in a system call, as /proc/TID/syscall shows it (proc_pid_syscall(5)), or 0. ok
// tells that the call does not follow a link at the end of the path.
func wantsLink(line []byte) (path uint64, ok bool) {
	call := proc.ParseSyscall(line)
	if call.Nr == proc.NoSyscall {
		return 0, false
	}
	c, ok := pathCalls(uint64(call.Nr), call.SP>>32 == 0) // a 32-bit program has its stack below 4 GiB
	if !ok {
		return 0, false
	}
	return call.Args[c.path], c.flags == never || call.Args[c.flags]&c.stop != 0
}
