package mounts

import (
	"cmp"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"os"
	"path/filepath"
	"strings"

	securejoin "github.com/cyphar/filepath-securejoin"
	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/sys"
)

// The kinds of node-local path.
const (
	inMemory         = "fresh" // a tmpfs, empty at boot
	startsEmpty      = "kept"  // stored below NodesDir
	startsWithDirs   = "dirs"  // likewise, with the shared subdirectories that programs expect
	startsAsCopy     = "copy"  // like startsWithDirs, but a file starts as a copy of the shared one
	fromMachineIfSet = "given" // like fromMachine, if the machine's file is not empty
	fromMachine      = "local" // from the machine's own root, which the ssi daemons use
)

// NodesDir is the directory of the shared root that stores the node-local files of all nodes.
const NodesDir = api.NodesDir

// localPaths lists the node-local paths and their kinds. A path that the shared root lacks is skipped, with two
// exceptions that are created: "local" paths, which ssi needs, and directories with a trailing slash, which a package
// may install later. A # starts a comment.
const localPaths = `
fresh /tmp                # MountSharedTmp may cover it
kept  /var/tmp
kept  /etc/machine-id
dirs  /var/log            # several machines cannot append to one file over NFS
kept  /var/lib/systemd/random-seed
kept  /var/lib/systemd/timers
kept  /var/lib/systemd/coredump
kept  /var/lib/systemd/rfkill
kept  /var/lib/systemd/backlight
kept  /var/lib/systemd/pstore
kept  /var/lib/dhcp
kept  /var/lib/docker/    # these services run on every node
kept  /var/lib/containerd/
kept  /var/lib/containers/
kept  /var/lib/fail2ban/
kept  /var/lib/logrotate/
copy  /etc/adjtime
given /etc/resolv.conf    # from DHCP
local /etc/hostname
local /etc/ssi            # the node's settings
local /var/lib/ssi        # the node's keys
local /sbin/ssi           # the version that runs here
`

// eachLocalPath yields the kind and name of the operator's extra paths, and then of localPaths.
func eachLocalPath(extra []string) iter.Seq2[string, string] {
	return func(yield func(kind, path string) bool) {
		for _, path := range extra {
			if !yield(startsAsCopy, path) {
				return
			}
		}
		for line := range strings.Lines(strings.TrimSpace(localPaths)) {
			if f := strings.Fields(line); !yield(f[0], f[1]) {
				return
			}
		}
	}
}

// BindServerPaths makes the files of the root's server visible in its directory below NodesDir, like those of other
// nodes. The server keeps them at their usual paths, which other nodes mount over. The root is mounted at dir.
func BindServerPaths(dir string, server id.Node, extra []string) error {
	for kind, path := range eachLocalPath(extra) {
		if kind != startsWithDirs && kind != startsAsCopy && path != machineID {
			// The private state of programs is not worth a mount.
			continue
		}
		from, to := filepath.Join(dir, path), filepath.Join(dir, NodesDir, server.String(), path)
		info, err := os.Lstat(from)
		if err != nil || info.Mode().Type() == fs.ModeSymlink { // for example from mklocalfile
			continue
		}
		if _, err = os.Lstat(to); errors.Is(err, fs.ErrNotExist) {
			err = createLocalPath(dir, filepath.Join(dir, NodesDir, server.String()), startsEmpty,
				filepath.Clean(path), from)
		}
		if err == nil {
			err = unix.Mount(from, to, "", unix.MS_BIND, "")
		}
		if err != nil && !errors.Is(err, unix.ENOSPC) && !errors.Is(err, unix.EROFS) { // repairs need the root
			return fmt.Errorf("mount %s of node %d: %w", path, server, err)
		}
	}
	return nil
}

// RelocateLocalPaths moves the files of node n from their usual paths in the root at dir to where MountLocalPaths
// finds them. It leaves behind what a new node would get. Nothing else may be using that root.
func RelocateLocalPaths(dir string, n id.Node, extra []string) error {
	nodeDir := filepath.Join(dir, NodesDir, n.String())
	for kind, path := range eachLocalPath(extra) {
		path = filepath.Clean(path)
		parent, err := securejoin.SecureJoin(dir, filepath.Dir(path))
		if err != nil {
			return err
		}
		shared, own := filepath.Join(parent, filepath.Base(path)), nodeDir+path
		if info, err := os.Lstat(shared); err != nil || info.Mode().Type() == fs.ModeSymlink ||
			kind != startsEmpty && kind != startsWithDirs && kind != startsAsCopy ||
			path == machineID && info.Size() == 0 {
			continue
		}
		// Remove the empty mount point that BindServerPaths created.
		if err := os.Remove(own); errors.Is(err, unix.ENOTEMPTY) {
			continue
		}
		if err = createLocalPath(dir, nodeDir, kind, path, shared); err == nil {
			err = unix.Renameat2(unix.AT_FDCWD, shared, unix.AT_FDCWD, own, unix.RENAME_EXCHANGE)
		}
		if err != nil {
			return fmt.Errorf("set up node-local path %s: %w", path, err)
		}
	}
	return nil
}

// MountLocalPaths mounts the node-local paths of node n over the root at dir. Paths that users share with the ssi
// daemons come from the directory own. extra is local_files in ssi.toml.
func MountLocalPaths(dir string, n id.Node, own string, extra ...string) error {
	root, err := unix.Open(dir, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("open %s: %w", dir, err)
	}
	defer func() { _ = unix.Close(root) }()
	if err := mountOwnDir(dir, n); err != nil {
		return fmt.Errorf("set up node-local files: %w", err)
	}
	if err := (identitySetup{dir, n, own}).run(extra); err != nil {
		return err
	}
	nodeDir := filepath.Join(dir, NodesDir, n.String())
	for kind, path := range eachLocalPath(extra) {
		if err := mountLocalPath(root, dir, nodeDir, own, kind, path); err != nil {
			return fmt.Errorf("set up node-local path %s: %w", path, err)
		}
	}
	return nil
}

// mountLocalPath mounts one node-local path.
func mountLocalPath(root int, dir, nodeDir, own, kind, path string) error {
	if kind == fromMachineIfSet {
		if info, err := os.Stat(filepath.Join(own, path)); err != nil || info.Size() == 0 {
			return nil //nolint:nilerr // the shared file is used
		}
	}
	path, made := strings.CutSuffix(path, "/")
	at, err := openIn(root, path, unix.O_PATH)
	if made && errors.Is(err, unix.ENOENT) {
		if err = os.MkdirAll(filepath.Join(dir, path), 0o755); err == nil {
			at, err = openIn(root, path, unix.O_PATH)
		}
	}
	if errors.Is(err, unix.ENOENT) {
		if _, none := os.Stat(filepath.Join(own, path)); kind != fromMachine || none != nil {
			return nil
		}
		if err = makeMountPoint(root, filepath.Join(own, path), path); err == nil {
			at, err = openIn(root, path, unix.O_PATH)
		}
	}
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(at) }()
	mount := -1
	switch kind {
	case inMemory:
		mount, err = sys.Tmpfs("1777", unix.MOUNT_ATTR_NOSUID|unix.MOUNT_ATTR_NODEV) // world-writable
	case startsEmpty, startsWithDirs, startsAsCopy:
		if _, err = os.Lstat(nodeDir + path); errors.Is(err, fs.ErrNotExist) {
			var shared string
			if shared, err = securejoin.SecureJoin(dir, path); err == nil {
				err = createLocalPath(dir, nodeDir, kind, path, shared)
			}
		}
		if err == nil {
			mount, err = unix.OpenTree(unix.AT_FDCWD, nodeDir+path, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
		}
	case fromMachine, fromMachineIfSet:
		mount, err = unix.OpenTree(unix.AT_FDCWD, filepath.Join(own, path),
			unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	}
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(mount) }()
	return unix.MoveMount(mount, "", at, "", unix.MOVE_MOUNT_F_EMPTY_PATH|unix.MOVE_MOUNT_T_EMPTY_PATH)
}

// makeMountPoint creates an empty file or directory in the shared root, with the type and mode of own. It tolerates
// another node creating it first.
func makeMountPoint(root int, own, path string) error {
	var st unix.Stat_t
	if err := unix.Stat(own, &st); err != nil {
		return err
	}
	dir, err := openIn(root, filepath.Dir(path), unix.O_PATH|unix.O_DIRECTORY)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(dir) }()
	name, mode := filepath.Base(path), st.Mode&(unix.S_IFMT|0o777)
	if mode&unix.S_IFMT == unix.S_IFDIR {
		err = unix.Mkdirat(dir, name, mode&0o777)
	} else {
		err = unix.Mknodat(dir, name, mode, 0)
	}
	if errors.Is(err, unix.EEXIST) {
		return nil
	}
	return err
}

// openIn opens a path as if root were /.
func openIn(root int, path string, flags uint64) (int, error) {
	return unix.Openat2(root, path, &unix.OpenHow{Flags: flags | unix.O_CLOEXEC, Resolve: unix.RESOLVE_IN_ROOT})
}

// createLocalPath creates a node's version of path below nodeDir, with the owner and mode of the shared version. The
// result appears atomically, even if the disk fills up.
func createLocalPath(dir, nodeDir, kind, path, shared string) error {
	var st unix.Stat_t
	if err := cmp.Or(unix.Stat(shared, &st), makeParents(dir, nodeDir, filepath.Dir(path))); err != nil {
		return err
	}
	own := nodeDir + path + ".ssi-" + rand.Text()
	var err error
	switch isDir := st.Mode&unix.S_IFMT == unix.S_IFDIR; {
	case isDir && kind == startsEmpty:
		err = os.Mkdir(own, 0o700)
	case isDir:
		err = copyDirs(shared, own)
	case kind == startsAsCopy:
		err = copyAll(shared, own)
	case path == machineID:
		err = os.WriteFile(own, []byte(newMachineID()), 0o600)
	default:
		err = os.WriteFile(own, nil, 0o600)
	}
	if err = cmp.Or(err, os.Chown(own, int(st.Uid), int(st.Gid)), unix.Chmod(own, st.Mode&0o7777)); err == nil {
		err = unix.Rename(own, nodeDir+path)
	}
	if err != nil {
		_ = os.RemoveAll(own)
	}
	return err
}

// machineID is the file of machine-id(5).
const machineID = "/etc/machine-id"

func newMachineID() string {
	var b [16]byte
	_, _ = rand.Read(b[:]) // never fails
	return hex.EncodeToString(b[:]) + "\n"
}
