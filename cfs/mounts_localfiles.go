package cfs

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
	// OwnDir has the files of the node that asks, for which others have other ones: below it, their paths.
	OwnDir = keptDir + "/self"
	// newDir has the files that nodes get which join later.
	newDir = "new"
)

// MakeLocal makes a file or directory of the root one that each node has for itself, as mklocalfile of OpenSSI did.
// All begin with what it is now. In its place is a symbolic link below OwnDir.
func MakeLocal(path string) error { return makeLocal("/", path) }

// MakeGlobal makes what this node has the one of all nodes again, and removes those of the others.
func MakeGlobal(path string) error { return makeGlobal("/", path) }

func makeLocal(root, path string) error {
	at := filepath.Join(root, path)
	if target, err := os.Readlink(at); err == nil && target == OwnDir+path {
		return fmt.Errorf("%s: each node has its own already", path)
	}
	if !filepath.IsAbs(path) || path != filepath.Clean(path) || path == "/" || ownDir(path) ||
		strings.HasPrefix(path, keptDir) {
		return fmt.Errorf("%s: that cannot be for one node; give an absolute path in the shared root", path)
	}
	if _, err := os.Lstat(at); err != nil {
		return err
	}
	nodes, err := homes(root)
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
		own := filepath.Join(root, keptDir, n, path)
		if _, err := os.Lstat(own); err == nil {
			return undo(fmt.Errorf("%s is there already: remove it, or name another file", own))
		}
		made = append(made, own)
		if err := makeAbove(root, filepath.Join(root, keptDir, n), filepath.Dir(path)); err != nil {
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
	at := filepath.Join(root, path)
	if target, err := os.Readlink(at); err != nil || target != OwnDir+path {
		return fmt.Errorf("%s: it is the same on all nodes already", path)
	}
	if err := replace(at, func(to string) error {
		return copyAll(filepath.Join(root, OwnDir, path), to)
	}); err != nil {
		return err
	}
	nodes, err := homes(root)
	for _, n := range nodes {
		err = errors.Join(err, os.RemoveAll(filepath.Join(root, keptDir, n, path)))
	}
	return err
}

// homes is the directories below keptDir with the files of nodes, and newDir.
func homes(root string) ([]string, error) {
	entries, err := os.ReadDir(filepath.Join(root, keptDir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, errors.New("the nodes share no root: each has all files for itself")
	}
	if err != nil {
		return nil, err
	}
	names := []string{newDir}
	for _, e := range entries {
		if n, err := strconv.ParseUint(e.Name(), 10, 16); err == nil && n > 0 {
			names = append(names, e.Name())
		}
	}
	return slices.Compact(names), nil
}

// replace puts what is made beside a path in its place. A file is never missing, a directory for a moment.
func replace(path string, build func(to string) error) error {
	dir, err := os.MkdirTemp(filepath.Dir(path), ".ssi-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	news, old := filepath.Join(dir, "new"), filepath.Join(dir, "old")
	if err := build(news); err != nil {
		return err
	}
	info, err := os.Lstat(path)
	if err != nil {
		return err
	}
	both, err := os.Lstat(news)
	if err != nil {
		return err
	}
	if !info.IsDir() && !both.IsDir() {
		return os.Rename(news, path)
	}
	if err := os.Rename(path, old); err != nil {
		return err
	}
	if err := os.Rename(news, path); err != nil {
		return errors.Join(err, os.Rename(old, path))
	}
	return nil
}

// makeAbove makes a directory, and those above it, in the place of a node, with the owners and rights that they have
// in the root: what is hidden there is hidden here.
func makeAbove(root, home, dir string) error {
	if dir == "/" {
		return os.MkdirAll(home, 0o755)
	}
	if _, err := os.Lstat(filepath.Join(home, dir)); err == nil {
		return nil
	}
	if err := makeAbove(root, home, filepath.Dir(dir)); err != nil {
		return err
	}
	var st unix.Stat_t
	shared, err := securejoin.SecureJoin(root, dir)
	if err := cmp.Or(err, unix.Stat(shared, &st)); err != nil {
		return err
	}
	own := filepath.Join(home, dir)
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

// copyDirs copies the directories of a tree, if to is not there yet.
func copyDirs(from, to string) error {
	if _, err := os.Lstat(to); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return copy.Copy(from, to, copy.Options{PreserveOwner: true,
		Skip: func(info os.FileInfo, _, _ string) (bool, error) { return !info.IsDir(), nil }})
}

// ShareLogs has all nodes have the directories for logs that one has: a package makes them on the node where it is
// installed, and what belongs to it may run elsewhere. The caller sees what users see.
func ShareLogs() error {
	const logs = "/var/log"
	all, err := filepath.Glob(filepath.Join(keptDir, "*", logs))
	all = slices.DeleteFunc(all, func(dir string) bool { return dir == OwnDir+logs })
	all = append(all, logs) // the node that serves the root has them there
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

// settle makes the directory of a node's own files in the root at dir, with what nodes get that join, and shows it to
// the processes of this mount namespace as OwnDir.
func settle(dir string, n id.Node) error {
	own, self, first := filepath.Join(dir, keptDir, n.String()), filepath.Join(dir, OwnDir),
		filepath.Join(dir, keptDir, newDir)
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

// settleOnce does so for the node that serves the root, unless an earlier daemon did.
func settleOnce(n id.Node, more []string) error {
	var above, self unix.Stat_t
	if err := errors.Join(os.MkdirAll(OwnDir, 0o755), unix.Stat(filepath.Join(keptDir, n.String()), &above),
		unix.Stat(OwnDir, &self)); err == nil && above.Ino == self.Ino {
		return nil
	}
	return errors.Join(settle("/", n), showServer("/", n, more))
}

// linkOwn has OwnDir lead to the files of the node that has the root on its disk where nothing is mounted there: early
// in its start, under the distribution's own init, and when ssi is uninstalled. kept is keptDir without its mounts.
func linkOwn(kept string, n id.Node) error {
	tops, err := os.ReadDir(filepath.Join(kept, n.String()))
	for _, top := range tops {
		lerr := os.Symlink(filepath.Join("..", n.String(), top.Name()),
			filepath.Join(kept, filepath.Base(OwnDir), top.Name()))
		if !errors.Is(lerr, fs.ErrExist) {
			err = errors.Join(err, lerr)
		}
	}
	return err
}
