package gate

import (
	"bytes"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/call"
	"ssi/internal/sys"
)

// onShm reports whether a file is in the cluster-wide /dev/shm. No server is asked.
func onShm(dir int, path string) bool {
	shm, err := os.Readlink(call.MappedLink)
	if err != nil {
		return false
	}
	device, _ := Device(dir, path) // empty after an error
	return device == shm
}

// namesShm reports whether an absolute path appears to lead into /dev/shm. The gate resolves no other path, because
// that could block it on any file server.
func namesShm(path string) bool {
	path = filepath.Clean(path) + "/"
	return strings.HasPrefix(path, "/dev/shm/") || strings.HasPrefix(path, "/run/shm/")
}

// statShm executes a statfs(2) or fstatfs(2) if it is about the cluster-wide /dev/shm, and reports whether it has.
// shm_open(3) of glibc 2.28 refuses that directory unless its type is tmpfs.
func (c *caught) statShm(f *frame, m *taskMemory, fs *unix.Statfs_t) bool {
	if f.row.Class == call.Open {
		link := m.proc + "/fd/" + strconv.Itoa(int(int32(f.args[0])))
		return onShm(unix.AT_FDCWD, link) && unix.Statfs(link, fs) == nil
	}
	path, e := sys.ReadText(m.tid, f.args[0], unix.PathMax-1, unix.ENAMETOOLONG)
	from, resolve := m.proc+"/cwd", uint64(unix.RESOLVE_NO_XDEV)
	switch {
	case e != 0:
		return false
	case bytes.HasPrefix(path, []byte("/")):
		if from, resolve = m.proc+"/root", unix.RESOLVE_IN_ROOT; !namesShm(string(path)) {
			return false
		}
	case !onShm(unix.AT_FDCWD, from):
		cwd, _ := os.Readlink(from) // the caller has ended
		path = append([]byte(cwd+"/"), path...)
		root, _ := os.Readlink(m.proc + "/root")
		if from, resolve = m.proc+"/root", unix.RESOLVE_IN_ROOT; root != "/" || !namesShm(string(path)) {
			return false
		}
	}
	who, err := c.g.ids.once(c.n.TID)
	if err != nil {
		return false
	}
	dir, err := unix.Open(from, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return false
	}
	defer func() { _ = unix.Close(dir) }()
	return sys.Acting(sys.Credentials{UID: who.FSUID, GID: who.FSGID, Groups: who.Groups}, who.Caps, func() error {
		fd, err := unix.Openat2(dir, string(path), &unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC,
			Resolve: resolve | unix.RESOLVE_NO_MAGICLINKS})
		if err != nil {
			return err
		}
		defer func() { _ = unix.Close(fd) }()
		if !onShm(fd, "") {
			return unix.EXDEV
		}
		return unix.Fstatfs(fd, fs)
	}) == nil
}
