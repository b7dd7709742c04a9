package cfs

import (
	"context"
	"io"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
)

// mountTable tells what the users' processes of this node have mounted.
type mountTable struct{ *os.File }

func (r *Root) openMounts(ctx context.Context) (mountTable, error) {
	f, err := r.openOfUsers(ctx, "mountinfo")
	return mountTable{f}, err
}

// openOfUsers opens a file of /proc/thread-self as a thread does in the mount namespace of people.
func (r *Root) openOfUsers(ctx context.Context, name string) (f *os.File, err error) {
	plain, err := os.Open("/proc") // that of the users may need this daemon
	if err != nil {
		return nil, err
	}
	defer func() { _ = plain.Close() }()
	err = r.View(ctx, func() error {
		fd, err := unix.Openat(int(plain.Fd()), "thread-self/"+name, unix.O_RDONLY|unix.O_CLOEXEC, 0)
		if err == nil {
			f = os.NewFile(uintptr(fd), name)
		}
		return err
	})
	return f, err
}

// read is the mounts now.
func (t mountTable) read() ([]proc.Mount, error) {
	if _, err := t.Seek(0, io.SeekStart); err != nil {
		return nil, err
	}
	b, err := io.ReadAll(t)
	return proc.Mounts(string(b)), err
}

// disks is where the file systems of this node's disks are mounted, but for the root: what others see of them.
func disks(all []proc.Mount) []string {
	var dirs []string
	for _, m := range all {
		// of a file system that is mounted elsewhere
		part := m.Root != "/" && !slices.Contains(m.Options, "subvol="+m.Root)
		if strings.HasPrefix(m.Source, "/dev/") && !slices.Contains(reachable(), m.Kind) && m.Dir != "/" && !part &&
			!ownDir(m.Dir) && !strings.HasPrefix(m.Dir, keptDir+"/") && !slices.Contains(dirs, m.Dir) {
			dirs = append(dirs, m.Dir)
		}
	}
	return dirs
}

// ownDir reports whether a directory is in a part of the tree that every node has for itself.
func ownDir(dir string) bool {
	for _, top := range []string{"/proc", "/sys", "/dev", "/run", "/tmp", "/cluster"} {
		if dir == top || strings.HasPrefix(dir, top+"/") {
			return true
		}
	}
	return false
}
