package image

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/vproc/inject"
)

const (
	// kindOfKernel is a file of /proc or /sys, or one of the process's namespaces. The process opens it itself, by its
	// Path: some of these go by the rights of who has opened them.
	kindOfKernel = "kernel"
	// kindEnded is a file or directory in /proc of a process that has exited, so it yields only errors. It becomes one
	// of a thread that has ended. Values is 1 for a directory.
	kindEnded = "of an ended process"
)

// opensItself reports whether the process itself must open the file.
func (f *File) opensItself() bool {
	return f.Kind == kindOfKernel || f.Kind == kindOfNode || f.Kind == kindServed || f.Kind == kindPidfd ||
		f.Kind == KindTerminal && f.Stream == 0
}

func isOfKernel(f *openFile) bool {
	return strings.HasPrefix(f.link+"/", "/proc/") || strings.HasPrefix(f.link+"/", "/sys/")
}

func describeOfKernel(_ *Snapshot, f *openFile) error {
	path := f.link
	if taskFileAt(path).pid != 0 && !strings.HasPrefix(path, "/proc/.local/") { // the clusterwide /proc drops names
		path = strings.TrimSuffix(path, removedSuffix)
	}
	if f.Path = []byte(strings.Replace(path, "/proc/.local/", "/proc/", 1)); f.mode() != unix.O_RDONLY {
		return errors.New("a file of this machine's kernel is open for writing")
	}
	switch t := taskFileAt(f.link); {
	case !t.hasEnded(ownLink(f.own)):
	case f.stat.Mode&unix.S_IFMT == unix.S_IFDIR:
		f.Kind, f.Values = kindEnded, []uint64{1}
	case t.needsTask():
		f.Kind, f.Values = kindEnded, []uint64{0}
	default: // such as mounts, which can still be read
		return errors.New("its process has exited")
	}
	return nil
}

// taskFile is a path below the directory of a process or thread in /proc.
type taskFile struct {
	pid       int    // 0: it is not such a path
	dir, name string // the directory below /proc, and the rest
}

func taskFileAt(link string) taskFile {
	rest, is := strings.CutPrefix(strings.TrimSuffix(link, removedSuffix), "/proc/")
	parts := strings.Split(strings.TrimPrefix(rest, ".local/"), "/")
	pid, err := strconv.Atoi(parts[0])
	if !is || err != nil {
		return taskFile{}
	}
	n := 1
	if len(parts) > 2 && parts[1] == "task" {
		n = 3
	}
	return taskFile{pid, strings.Join(parts[:n], "/"), strings.Join(parts[n:], "/")}
}

// needsTask reports whether read(2) fails with ESRCH after the task has ended.
func (t taskFile) needsTask() bool {
	return slices.Contains([]string{"stat", "statm", "status", "cmdline", "comm", "io", "schedstat", "wchan"}, t.name)
}

// hasEnded reports whether the task is gone. link leads to the open file.
func (t taskFile) hasEnded(link string) bool {
	var fs unix.Statfs_t
	var held, named unix.Stat_t
	if t.pid == 0 || unix.Statfs(link, &fs) != nil || fs.Type != unix.PROC_SUPER_MAGIC {
		return false
	} else if t.name != "" && !t.needsTask() { // a lookup would mark some as removed, such as those in net
		return errors.Is(unix.Stat("/proc/"+t.dir, &named), unix.ENOENT)
	}
	err := unix.Stat("/proc/"+t.dir+"/"+t.name, &named)
	// Another task may have got the ID.
	return errors.Is(err, unix.ENOENT) ||
		err == nil && unix.Stat(link, &held) == nil && held.Dev == named.Dev && held.Ino != named.Ino
}

func reopenEnded(r *Restorer, f *File) (int, error) {
	if f.Values[0] != 0 {
		return r.endedFile("", int(f.Flags))
	}
	return r.endedFile("stat", int(f.Flags))
}

// endedFile opens a file in /proc/TID of a thread that then ends. The file must reveal nothing about this process.
func (r *Restorer) endedFile(name string, flags int) (fd int, err error) {
	_, err = r.endThread(func(tid int) (err error) {
		path := pathOf(tid, strings.ReplaceAll(name, "TID", strconv.Itoa(tid)))
		fd, err = r.keep(unix.Open(path, flags&unix.O_PATH|unix.O_CLOEXEC, 0))
		return err
	})
	return fd, err
}

func isNamespace(f *openFile) bool {
	var fs unix.Statfs_t
	return !strings.HasPrefix(f.link, "/") && strings.HasSuffix(f.link, fmt.Sprintf(":[%d]", f.stat.Ino)) &&
		f.stat.Mode&unix.S_IFMT == unix.S_IFREG && unix.Fstatfs(f.own, &fs) == nil && fs.Type == unix.NSFS_MAGIC
}

// describeNamespace has the file stand for the namespace that the process will be in.
func describeNamespace(s *Snapshot, f *openFile) error {
	name, _, _ := strings.Cut(f.link, ":")
	if own, err := os.Readlink(s.path("ns/" + name)); err != nil || own != f.link {
		return cmp.Or(err, errors.New("it refers to a namespace that the process is not in"))
	}
	f.Path = []byte("/proc/self/ns/" + name)
	return nil
}

// checkKernelFiles fails if the process could not open its files or working directory in /proc and /sys. That would
// be fatal after the commit.
func (r *Restorer) checkKernelFiles() error {
	for _, f := range r.Files {
		if f.Kind != kindOfKernel {
			continue
		}
		if err := r.tryKernelFile(string(f.Path), f.Flags&(unix.O_PATH|unix.O_NOFOLLOW)); err != nil {
			return fmt.Errorf("descriptor %d: open %s: %w", f.first(), f.Path, err)
		}
	}
	if dir := string(r.Directory); strings.HasPrefix(dir, "/proc/") && r.directory < 0 {
		if err := r.tryKernelFile(dir+"/.", unix.O_PATH); err != nil {
			return fmt.Errorf("enter its working directory %s: %w", dir, err)
		}
	}
	return nil
}

func (r *Restorer) tryKernelFile(name string, flags uint32) error {
	c, user := r.Credentials, sys.Credentials{}
	if c.Effective == 0 {
		user = sys.Credentials{UID: uint32(c.Users[3]), GID: uint32(c.Groups[3]), Groups: c.supplementary()}
	}
	if t := taskFileAt(name); t.pid == r.PID() {
		// It has other threads and descriptors now. Root will own its files unless it is dumpable.
		var st unix.Stat_t
		if user.UID != 0 && r.Settings[unix.PR_SET_DUMPABLE] != 1 && flags&unix.O_PATH == 0 &&
			unix.Lstat("/proc/self/"+t.name, &st) == nil && st.Mode&(unix.S_IFMT|unix.S_IROTH) == unix.S_IFREG {
			return unix.EACCES
		}
		return nil
	} else if strings.HasPrefix(name, "/proc/self/") {
		return nil
	}
	return sys.As(user, func() error {
		fd, err := unix.Openat2(r.root, name, &unix.OpenHow{Flags: uint64(flags | unix.O_CLOEXEC),
			Resolve: unix.RESOLVE_IN_ROOT})
		if err == nil {
			err = unix.Close(fd)
		}
		return err
	})
}

// reopenOfKernel only holds the descriptors.
func reopenOfKernel(r *Restorer, _ *File) (int, error) {
	return r.keep(unix.Eventfd(0, unix.EFD_CLOEXEC))
}

func finishOfKernel(r *Restorer, f *File, _ *inject.Batch) error {
	path := r.localTaskPath(string(f.Path))
	fd, err := r.p.Main().Call("open "+string(f.Path), unix.SYS_OPENAT, unix.AT_FDCWD, path, f.Flags)
	if err != nil {
		return err
	}
	return r.settle(f, fd)
}

// localTaskPath returns the kernel's own path for a file in /proc of the process, or of one that arrives with it. The
// clusterwide /proc may still show them on the source. Other paths are returned unchanged.
func (r *Restorer) localTaskPath(path string) string {
	t := taskFileAt(path)
	if t.pid != r.PID() && !slices.Contains(r.Members, int32(t.pid)) {
		return path
	}
	local := "/proc/.local/" + t.dir + "/" + t.name
	fd, err := unix.Openat2(r.root, local, &unix.OpenHow{Flags: unix.O_PATH | unix.O_NOFOLLOW | unix.O_CLOEXEC,
		Resolve: unix.RESOLVE_IN_ROOT})
	if err != nil { // there is no process space, or only that has the file
		return path
	}
	_ = unix.Close(fd)
	return local
}

// settle makes what the process has just opened the file f.
func (r *Restorer) settle(f *File, fd int64) error {
	var b inject.Batch
	b.Try(unix.SYS_LSEEK, fd, f.Offset, io.SeekStart)
	f.spread(&b, int(fd))
	b.Try(unix.SYS_CLOSE, fd)
	return r.p.Main().Run(&b)
}
