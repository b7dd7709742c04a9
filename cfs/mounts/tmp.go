package mounts

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/whole"
)

// A CFS root has a shared /tmp if it contains sharedTmpDir. Each node mounts that directory on /tmp when it boots. The
// root's own /tmp is not used, because the distribution's init and earlier releases empty it.
const (
	// TmpDir is the path that MakeLocal and MakeGlobal accept for this setting.
	TmpDir = "/tmp"
	// sharedTmpDir holds the files of the shared /tmp.
	sharedTmpDir = NodesDir + "/tmp"
	// unsharedTmpDir is the name of sharedTmpDir while the setting is off. Running nodes may still have it mounted.
	unsharedTmpDir = NodesDir + "/tmp.unshared"
)

// InitRoot gives the CFS root at dir a shared /tmp, unless a cluster has used that root before.
func InitRoot(dir string) error {
	nodes := filepath.Join(dir, NodesDir)
	if _, err := os.Lstat(nodes); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	staged := nodes + ".new"
	err := os.MkdirAll(staged, 0o755)
	if err == nil {
		err = makeTmpDir(filepath.Join(staged, filepath.Base(sharedTmpDir)))
	}
	if err == nil {
		err = os.Rename(staged, nodes)
	}
	if err != nil {
		return fmt.Errorf("create the shared /tmp: %w", err)
	}
	return nil
}

// makeTmpDir creates a directory with the mode of /tmp, or repairs one whose creation was interrupted.
func makeTmpDir(dir string) error {
	if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return os.Chmod(dir, 0o777|fs.ModeSticky)
}

// MountSharedTmp mounts the shared /tmp over that of the CFS root at dir, if the root has one, and updates
// api.SharedTmpMark.
func MountSharedTmp(dir string) error {
	shared, err := bindSharedTmp(dir)
	if err != nil {
		return fmt.Errorf("mount the shared /tmp: %w", err)
	}
	if shared {
		return whole.Write(api.SharedTmpMark, 0o644, nil)
	}
	if err := os.Remove(api.SharedTmpMark); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

func bindSharedTmp(dir string) (shared bool, err error) {
	from, to := filepath.Join(dir, sharedTmpDir), filepath.Join(dir, TmpDir)
	source, err := os.Stat(from)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	} else if err != nil {
		return false, err
	}
	root, err := unix.Open(dir, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return false, err
	}
	defer func() { _ = unix.Close(root) }()
	at, err := openIn(root, TmpDir, unix.O_PATH|unix.O_DIRECTORY)
	if errors.Is(err, unix.ENOENT) {
		return false, nil
	} else if err != nil {
		return false, err
	}
	defer func() { _ = unix.Close(at) }()
	if target, err := os.Stat(to); err == nil && os.SameFile(source, target) { // by an earlier daemon
		return true, nil
	}
	mount, err := unix.OpenTree(unix.AT_FDCWD, from, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return false, err
	}
	defer func() { _ = unix.Close(mount) }()
	if err := unix.MountSetattr(mount, "", unix.AT_EMPTY_PATH,
		&unix.MountAttr{Attr_set: unix.MOUNT_ATTR_NOSUID | unix.MOUNT_ATTR_NODEV}); err != nil {
		return false, err
	}
	return true, unix.MoveMount(mount, "", at, "", unix.MOVE_MOUNT_F_EMPTY_PATH|unix.MOVE_MOUNT_T_EMPTY_PATH)
}

// shareTmp gives the root a shared /tmp, from each node's next boot.
func shareTmp(root string) error {
	shared, unshared := filepath.Join(root, sharedTmpDir), filepath.Join(root, unsharedTmpDir)
	if _, err := os.Lstat(shared); err == nil {
		return errors.New("/tmp is already shared by all nodes that have booted since it was set")
	}
	if _, err := nodeDirs(root); err != nil {
		return err
	}
	if err := makeTmpDir(unshared); err != nil {
		return err
	}
	return os.Rename(unshared, shared)
}

// unshareTmp undoes shareTmp, and keeps the files.
func unshareTmp(root string) error {
	err := os.Rename(filepath.Join(root, sharedTmpDir), filepath.Join(root, unsharedTmpDir))
	if errors.Is(err, fs.ErrNotExist) {
		return errors.New("/tmp is already node-local")
	}
	return err
}
