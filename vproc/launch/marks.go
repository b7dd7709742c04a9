package launch

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/internal/ctxnode"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/loadlist"
)

const (
	// ignored is the flags of a mark that takes back what others ask for.
	ignored = unix.FAN_MARK_IGNORED_MASK | unix.FAN_MARK_IGNORED_SURV_MODIFY
	// loader is opened by nearly each execve, after the program.
	loader = "/lib64/ld-linux-x86-64.so.2"
	// shellLooks is after how many updates it is looked whether bash-ll and its descendants have ended.
	shellLooks = 5
)

// marks is what holds processes: a mark on each registered file, and while bash-ll runs one on the mounts that have
// the programs of the distribution. Not on others: the kernel denies a file that this process cannot open.
type marks struct {
	mu      sync.Mutex
	group   *os.File // nil until something is to be marked
	failed  bool     // the last update
	shell   bool     // bash-ll or a descendant runs here
	updates int
	marked  wanted
	cfs     func() map[uint64]bool // Config.CFS
	known   map[uint64]bool        // its answer, in this update
}

// wanted is what the marks are for.
type wanted struct {
	programs map[loadlist.File]string
	shell    bool
	root     uint64 // its mount
}

// update makes the marks fit a list; nil: there are to be none. opened takes over the group when that is made, before
// it has marks. The caller has the lock.
func (m *marks) update(root *os.File, l *loadlist.List, opened func(*os.File)) error {
	if m.updates++; m.updates == 1 || m.shell && m.updates%shellLooks == 0 {
		pids, _ := proc.Numbers("/proc") // then there is none
		m.shell = slices.ContainsFunc(pids, loadlist.OfShell)
	}
	m.known = nil
	var want wanted
	if l != nil && (len(l.Programs) > 0 || m.shell) {
		want = wanted{l.Programs, m.shell, mountOf(int(root.Fd()))}
	}
	if m.group == nil && want.root == 0 {
		return nil
	}
	if m.group == nil {
		fd, err := unix.FanotifyInit(unix.FAN_CLASS_CONTENT|unix.FAN_CLOEXEC|unix.FAN_NONBLOCK|
			unix.FAN_UNLIMITED_MARKS, unix.O_RDONLY|unix.O_CLOEXEC|unix.O_LARGEFILE)
		if err != nil {
			return fmt.Errorf("fanotify (CONFIG_FANOTIFY_ACCESS_PERMISSIONS): %w", err)
		}
		m.group = os.NewFile(uintptr(fd), "fanotify")
		opened(m.group)
	}
	var err error
	if !maps.Equal(want.programs, m.marked.programs) || want.shell != m.marked.shell || want.root != m.marked.root {
		err = sys.Control(m.group, func(fd int) error {
			return errors.Join(unix.FanotifyMark(fd, unix.FAN_MARK_FLUSH, 0, unix.AT_FDCWD, ""),
				unix.FanotifyMark(fd, unix.FAN_MARK_FLUSH|unix.FAN_MARK_MOUNT, 0, unix.AT_FDCWD, ""))
		})
	}
	m.marked = want
	// Each time, for a program that was built anew may have the number of the old one.
	for _, name := range slices.Sorted(maps.Values(want.programs)) {
		err = firstOf(err, name, m.markProgram(root, name))
	}
	if want.shell {
		_ = m.markPath(root, loader, ignored) // it saves time only
		err = cmp.Or(err, m.markMounts(root))
		for _, pid := range ctxnode.Dwellers() { // who has come from another node has copies of them
			if its, gone := os.OpenFile(fmt.Sprintf("/proc/%d/root", pid), unix.O_PATH, 0); gone == nil {
				err = cmp.Or(err, m.markMounts(its), its.Close())
			}
		}
	}
	return err
}

func (m *marks) markMounts(root *os.File) (err error) {
	for _, dir := range []string{"/", "/usr"} {
		err = firstOf(err, dir, m.markPath(root, dir, unix.FAN_MARK_MOUNT))
	}
	return err
}

func firstOf(err error, name string, next error) error {
	if err != nil || next == nil || errors.Is(next, unix.ENOENT) {
		return err
	}
	return fmt.Errorf("watch %s: %w", name, next)
}

// markProgram marks a file for all but those who have the mounts of this process.
func (m *marks) markProgram(root *os.File, name string) error {
	if own, err := unix.Open(name, unix.O_PATH|unix.O_CLOEXEC, 0); err == nil {
		err = mark(m.group, own, unix.FAN_MARK_MOUNT|ignored)
		if _ = unix.Close(own); err != nil {
			return err
		}
	}
	return m.markPath(root, name, unix.FAN_MARK_INODE)
}

func (m *marks) markPath(root *os.File, name string, flags uint) error {
	var fs unix.Statfs_t
	var own unix.Statx_t
	fd, err := loadlist.Look(root, name, 0)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(fd) }()
	switch {
	case unix.Statx(unix.AT_FDCWD, name, 0, unix.STATX_MNT_ID, &own) == nil && own.Mnt_id == mountOf(fd):
		return nil // there is no process space yet
	case unix.Fstatfs(fd, &fs) == nil && fs.Type == unix.FUSE_SUPER_MAGIC && !m.onCFS(fd):
		return errors.New("it is on FUSE, where an execve can be interrupted")
	}
	return mark(m.group, fd, flags)
}

// onCFS reports whether a file is of CFS, which goes on with a request when its process is told to stop.
func (m *marks) onCFS(fd int) bool {
	if m.known == nil {
		m.known = m.cfs()
	}
	var st unix.Statx_t
	return unix.Statx(fd, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, 0, &st) == nil &&
		m.known[unix.Mkdev(st.Dev_major, st.Dev_minor)]
}

func mark(group *os.File, fd int, flags uint) error {
	return sys.Control(group, func(group int) error {
		return unix.FanotifyMark(group, unix.FAN_MARK_ADD|flags, unix.FAN_OPEN_EXEC_PERM, unix.AT_FDCWD,
			fmt.Sprintf("/proc/self/fd/%d", fd))
	})
}

// mountOf is the ID of the mount of a file, or 0.
func mountOf(fd int) uint64 {
	var st unix.Statx_t
	_ = unix.Statx(fd, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_MNT_ID, &st)
	return st.Mnt_id
}
