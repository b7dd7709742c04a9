package mounts

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	securejoin "github.com/cyphar/filepath-securejoin"
	"github.com/otiai10/copy"
	"golang.org/x/sys/unix"

	"ssi/internal/id"
)

const (
	// OwnDir shows each node its own node-local files, under their full paths.
	OwnDir = NodesDir + "/self"
	// templateDir, in NodesDir, holds the initial files of nodes that join later.
	templateDir = "new"
)

// MakeLocal makes a file or directory node-local, like OpenSSI's mklocalfile. Each node starts with a copy, and path
// becomes a symbolic link into OwnDir. For TmpDir, MakeLocal and MakeGlobal only change what nodes mount at boot.
func MakeLocal(path string) error { return makeLocal("/", path) }

// MakeGlobal undoes MakeLocal. It shares this node's version and removes those of the other nodes.
func MakeGlobal(path string) error {
	var st unix.Statfs_t
	if path == TmpDir && unix.Statfs("/", &st) == nil && st.Type != unix.FUSE_SUPER_MAGIC {
		return errors.New(`/tmp can be shared only with root = "cfs"`)
	}
	return makeGlobal("/", path)
}

func makeLocal(root, path string) error {
	if path == TmpDir {
		return unshareTmp(root)
	}
	at := filepath.Join(root, path)
	if target, err := os.Readlink(at); err == nil && target == OwnDir+path {
		return fmt.Errorf("%s is already node-local", path)
	}
	if !filepath.IsAbs(path) || path != filepath.Clean(path) || path == "/" || isPerNodeDir(path) ||
		strings.HasPrefix(path, NodesDir) {
		return fmt.Errorf("%s cannot be made node-local; give an absolute path in the shared root", path)
	}
	if _, err := os.Lstat(at); err != nil {
		return err
	}
	nodes, err := nodeDirs(root)
	if err != nil {
		return err
	}
	var made []string
	undo := func(err error) error {
		for _, own := range made {
			err = errors.Join(err, os.RemoveAll(own))
		}
		return err
	}
	for _, n := range nodes {
		own := filepath.Join(root, NodesDir, n, path)
		if _, err := os.Lstat(own); err == nil {
			return undo(fmt.Errorf("%s already exists; remove it or choose another file", own))
		}
		made = append(made, own)
		if err := makeParents(root, filepath.Join(root, NodesDir, n), filepath.Dir(path)); err != nil {
			return undo(err)
		}
		if err := copyAll(at, own); err != nil {
			return undo(err)
		}
	}
	if err := replace(at, func(to string) error { return os.Symlink(OwnDir+path, to) }); err != nil {
		return undo(err)
	}
	return nil
}

func makeGlobal(root, path string) error {
	if path == TmpDir {
		return shareTmp(root)
	}
	at := filepath.Join(root, path)
	if target, err := os.Readlink(at); err != nil || target != OwnDir+path {
		return fmt.Errorf("%s is already shared by all nodes", path)
	}
	if err := replace(at, func(to string) error {
		return copyAll(filepath.Join(root, OwnDir, path), to)
	}); err != nil {
		return err
	}
	nodes, err := nodeDirs(root)
	for _, n := range nodes {
		err = errors.Join(err, os.RemoveAll(filepath.Join(root, NodesDir, n, path)))
	}
	return err
}

// nodeDirs returns the names of the per-node directories in NodesDir, and templateDir.
func nodeDirs(root string) ([]string, error) {
	entries, err := os.ReadDir(filepath.Join(root, NodesDir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, errors.New("the cluster has no shared root, so all files are already node-local")
	}
	if err != nil {
		return nil, err
	}
	names := []string{templateDir}
	for _, e := range entries {
		if n, err := strconv.ParseUint(e.Name(), 10, 16); err == nil && n > 0 {
			names = append(names, e.Name())
		}
	}
	return slices.Compact(names), nil
}

// replace calls build to create a temporary file or directory, and renames that to path. A file is replaced
// atomically; a directory is briefly missing.
func replace(path string, build func(to string) error) error {
	dir, err := os.MkdirTemp(filepath.Dir(path), ".ssi-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	built, old := filepath.Join(dir, "new"), filepath.Join(dir, "old")
	if err := build(built); err != nil {
		return err
	}
	info, err := os.Lstat(path)
	if err != nil {
		return err
	}
	builtInfo, err := os.Lstat(built)
	if err != nil {
		return err
	}
	if !info.IsDir() && !builtInfo.IsDir() {
		return os.Rename(built, path)
	}
	if err := os.Rename(path, old); err != nil {
		return err
	}
	if err := os.Rename(built, path); err != nil {
		return errors.Join(err, os.Rename(old, path))
	}
	return nil
}

// makeParents creates dir and its ancestors below nodeDir. They get the owners and modes that they have in the root,
// so that private files stay private.
func makeParents(root, nodeDir, dir string) error {
	if dir == "/" {
		return os.MkdirAll(nodeDir, 0o755)
	}
	if _, err := os.Lstat(filepath.Join(nodeDir, dir)); err == nil {
		return nil
	}
	if err := makeParents(root, nodeDir, filepath.Dir(dir)); err != nil {
		return err
	}
	var st unix.Stat_t
	shared, err := securejoin.SecureJoin(root, dir)
	if err := cmp.Or(err, unix.Stat(shared, &st)); err != nil {
		return err
	}
	own := filepath.Join(nodeDir, dir)
	if err := os.Mkdir(own, 0o700); errors.Is(err, fs.ErrExist) {
		return nil
	} else if err != nil {
		return err
	}
	return errors.Join(os.Chown(own, int(st.Uid), int(st.Gid)), unix.Chmod(own, st.Mode&0o7777))
}

// copyAll copies a file or a tree with owners, modes and times.
func copyAll(from, to string) error {
	return copy.Copy(from, to, copy.Options{PreserveOwner: true, PreserveTimes: true, Specials: true, Sync: true})
}

// copyDirs copies the directories of a tree without the files, unless the destination exists.
func copyDirs(from, to string) error {
	if _, err := os.Lstat(to); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return copy.Copy(from, to, copy.Options{PreserveOwner: true,
		Skip: func(info os.FileInfo, _, _ string) (bool, error) { return !info.IsDir(), nil }})
}

// ShareLogs creates each node's log directories on all other nodes. A package creates them only on the node where it
// is installed, but its programs may run anywhere. The caller must be in the users' mount namespace.
func ShareLogs() error {
	const logs = "/var/log"
	all, err := filepath.Glob(filepath.Join(NodesDir, "*", logs))
	all = slices.DeleteFunc(all, func(dir string) bool { return dir == OwnDir+logs })
	all = append(all, logs) // the root's server uses the plain path
	from, has := map[string]string{}, map[string]map[string]bool{}
	for _, dir := range all {
		has[dir] = map[string]bool{}
		entries, rerr := os.ReadDir(dir)
		err = errors.Join(err, rerr)
		for _, e := range entries {
			if has[dir][e.Name()] = true; e.IsDir() {
				from[e.Name()] = filepath.Join(dir, e.Name())
			}
		}
	}
	for name, source := range from {
		for _, dir := range all {
			if !has[dir][name] {
				err = errors.Join(err, copyDirs(source, filepath.Join(dir, name)))
			}
		}
	}
	return err
}

// mountOwnDir mounts the directory of node n at OwnDir in the root at dir. A missing directory is first created from
// templateDir.
func mountOwnDir(dir string, n id.Node) error {
	own, self, first := filepath.Join(dir, NodesDir, n.String()), filepath.Join(dir, OwnDir),
		filepath.Join(dir, NodesDir, templateDir)
	if err := os.MkdirAll(self, 0o755); err != nil {
		return err
	}
	if _, err := os.Lstat(own); errors.Is(err, fs.ErrNotExist) {
		if _, err := os.Lstat(first); err == nil {
			if err := copyAll(first, own); err != nil {
				return err
			}
		}
		if err := os.MkdirAll(own, 0o755); err != nil {
			return err
		}
	}
	return unix.Mount(own, self, "", unix.MS_BIND, "")
}

// MountServerPaths sets up the node-local paths on the root's server, unless an earlier daemon has done so.
func MountServerPaths(n id.Node, extra []string) error {
	var above, self unix.Stat_t
	if err := errors.Join(os.MkdirAll(OwnDir, 0o755), unix.Stat(filepath.Join(NodesDir, n.String()), &above),
		unix.Stat(OwnDir, &self)); err == nil && above.Ino == self.Ino {
		return nil
	}
	return errors.Join(mountOwnDir("/", n), identitySetup{root: "/", node: n}.run(extra),
		BindServerPaths("/", n, extra))
}

// LinkOwnDir fills the directory underneath the OwnDir mount with links to the files of node n, whose disk holds the
// root. The links apply while nothing is mounted there: early in boot, under the distribution's init, and after ssi is
// uninstalled. nodesDir is a view of NodesDir without submounts.
func LinkOwnDir(nodesDir string, n id.Node) error {
	tops, err := os.ReadDir(filepath.Join(nodesDir, n.String()))
	for _, top := range tops {
		lerr := os.Symlink(filepath.Join("..", n.String(), top.Name()),
			filepath.Join(nodesDir, filepath.Base(OwnDir), top.Name()))
		if !errors.Is(lerr, fs.ErrExist) {
			err = errors.Join(err, lerr)
		}
	}
	return err
}
