package image

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/vproc/inject"
)

// A working directory that has been removed is empty for ever, but ".." still leads to its former parent. So the
// description names the nearest ancestor that exists. The target creates as many directories below that, opens the
// last, and removes them.
const (
	removedSuffix = " (deleted)"
	// maxRemoved is the greatest number of removed directories.
	maxRemoved = 64
)

// takeDirectory describes the working directory.
func (s *Snapshot) takeDirectory() error {
	name, err := os.Readlink(s.path("cwd"))
	if s.Directory = []byte(name); err != nil || !strings.HasSuffix(name, removedSuffix) {
		return err
	}
	for at := s.path("cwd"); s.RemovedDirectories <= maxRemoved; at += "/.." {
		name, removed, err := lookAtDirectory(at)
		if err != nil {
			return fmt.Errorf("its working directory has been removed: %w", err)
		} else if s.Directory = []byte(name); !removed {
			return nil
		}
		s.RemovedDirectories++
	}
	return fmt.Errorf("its working directory and more than %d of its ancestors have been removed", maxRemoved)
}

func lookAtDirectory(path string) (name string, removed bool, err error) {
	fd, err := unix.Open(path, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return "", false, err
	}
	defer func() { _ = unix.Close(fd) }()
	name, err = os.Readlink(ownLink(fd))
	return name, strings.HasSuffix(name, removedSuffix) && isRemoved(fd), err // a name can end like that, too
}

func isRemoved(fd int) bool {
	var st unix.Stat_t
	err := unix.Fstat(fd, &st)
	return err == nil && st.Nlink == 0 || errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ESTALE)
}

func (r *Restorer) findDirectory() error {
	if r.directory >= 0 || r.RemovedDirectories == 0 && strings.HasPrefix(string(r.Directory), "/proc/") {
		return nil // see isOfKernel
	}
	fd, err := r.look(r.Directory)
	if err != nil {
		return fmt.Errorf("enter its working directory %s: %w", r.Directory, err)
	}
	if r.RemovedDirectories > 0 && !r.Provisional {
		if r.directory, err = r.makeRemoved(fd); err != nil {
			return fmt.Errorf("recreate its removed working directory in %s: %w", r.Directory, err)
		}
	}
	return nil
}

// makeRemoved returns a removed directory below parent. It changes neither owner nor mode, because a user could
// replace the directory in between.
func (r *Restorer) makeRemoved(parent int) (dir int, err error) {
	if r.RemovedDirectories > maxRemoved {
		return -1, ErrDamaged
	}
	name := ".ssi-removed-" + rand.Text()
	var parents []int
	for dir = parent; err == nil && len(parents) < int(r.RemovedDirectories); {
		if err = unix.Mkdirat(dir, name, 0o755); err == nil {
			parents = append(parents, dir)
			dir, err = r.keep(unix.Openat(dir, name, unix.O_PATH|unix.O_DIRECTORY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0))
		}
	}
	for _, parent := range slices.Backward(parents) {
		err = cmp.Or(err, unix.Unlinkat(parent, name, unix.AT_REMOVEDIR))
	}
	if err == nil && !isRemoved(dir) {
		err = errors.New("another process has replaced it")
	} else if err == nil { // as fchdir(2) will
		err = unix.Faccessat2(dir, "", unix.X_OK, unix.AT_EMPTY_PATH)
	}
	return dir, err
}

// enterDirectory is for a process that has r.directory as descriptor 0.
func (r *Restorer) enterDirectory(b *inject.Batch) {
	if r.RemovedDirectories > 0 {
		b.Call("enter its removed working directory", unix.SYS_FCHDIR, 0)
	} else {
		r.entered = b.Try(unix.SYS_FCHDIR, 0) // an NFS server may refuse root
	}
}
