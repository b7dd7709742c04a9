package cfs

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

// Where a place has what lies there.
const (
	fresh  = "fresh" // in memory, empty at the start of the machine
	kept   = "kept"  // in the shared root, below keptDir, for each node
	dirs   = "dirs"  // the same, and it begins with the directories of the shared one, which programs expect
	copied = "copy"  // as dirs; a file begins as a copy of the shared one
	given  = "given" // as local, if this machine was given one
	local  = "local" // what the roles of ssi on this machine have there, too
)

const keptDir = api.NodesDir

// places says what each node has for itself, and how. A place that the shared root does not have is nobody's,
// but for those that ssi needs, the local ones, and directories with a / at their end, which a package may bring
// later: they are made. What stands behind a # explains the line.
const places = `
fresh /tmp                # starts of other nodes clean it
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
given /etc/resolv.conf    # by DHCP
local /etc/hostname
local /etc/ssi            # the settings of a node
local /var/lib/ssi        # its keys
local /sbin/ssi           # the version that runs here
`

// eachPlace is how and path of the lines of places, after more paths of the operator.
func eachPlace(more []string) iter.Seq2[string, string] {
	return func(yield func(how, path string) bool) {
		for _, path := range more {
			if !yield(copied, path) {
				return
			}
		}
		for line := range strings.Lines(strings.TrimSpace(places)) {
			if f := strings.Fields(line); !yield(f[0], f[1]) {
				return
			}
		}
	}
}

// showServer has the directory of the node that serves the root at dir show what that has for itself, as those of the
// others do: it has it in the usual places, which the others cover.
func showServer(dir string, server id.Node, more []string) error {
	for how, path := range eachPlace(more) {
		if how != dirs && how != copied && path != machineID {
			// what programs keep for themselves is not worth a mount
			continue
		}
		from, to := filepath.Join(dir, path), filepath.Join(dir, keptDir, server.String(), path)
		info, err := os.Lstat(from)
		if err != nil || info.Mode().Type() == fs.ModeSymlink { // as of mklocalfile
			continue
		}
		if _, err = os.Lstat(to); errors.Is(err, fs.ErrNotExist) {
			err = prepare(dir, filepath.Join(dir, keptDir, server.String()), kept, filepath.Clean(path), from)
		}
		if err == nil {
			err = unix.Mount(from, to, "", unix.MS_BIND, "")
		}
		if err != nil && !errors.Is(err, unix.ENOSPC) && !errors.Is(err, unix.EROFS) { // who mends that needs the root
			return fmt.Errorf("%s of node %d: %w", path, server, err)
		}
	}
	return nil
}

// keepOwn moves what a node has had in the usual places of the root at dir to where PlaceAll finds it, and leaves
// there what a new node would get. Nobody else uses that root.
func keepOwn(dir string, n id.Node, more []string) error {
	keep := filepath.Join(dir, keptDir, n.String())
	for how, path := range eachPlace(more) {
		path = filepath.Clean(path)
		parent, err := securejoin.SecureJoin(dir, filepath.Dir(path))
		if err != nil {
			return err
		}
		shared, own := filepath.Join(parent, filepath.Base(path)), keep+path
		if info, err := os.Lstat(shared); err != nil || info.Mode().Type() == fs.ModeSymlink ||
			how != kept && how != dirs && how != copied || path == machineID && info.Size() == 0 {
			continue
		}
		// What showServer has made there was covered.
		if err := os.Remove(own); errors.Is(err, unix.ENOTEMPTY) {
			continue
		}
		if err = prepare(dir, keep, how, path, shared); err == nil {
			err = unix.Renameat2(unix.AT_FDCWD, shared, unix.AT_FDCWD, own, unix.RENAME_EXCHANGE)
		}
		if err != nil {
			return fmt.Errorf("this node's own %s: %w", path, err)
		}
	}
	return nil
}

// PlaceAll lays what is a node's own over the root that is mounted at dir. The places that its roles have, too, are
// those below own; more is local_files of ssi.toml.
func PlaceAll(dir string, n id.Node, own string, more ...string) error {
	root, err := unix.Open(dir, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("open %s: %w", dir, err)
	}
	defer func() { _ = unix.Close(root) }()
	if err := settle(dir, n); err != nil {
		return fmt.Errorf("this node's own files: %w", err)
	}
	keep := filepath.Join(dir, keptDir, n.String())
	for how, path := range eachPlace(more) {
		if err := placeOne(root, dir, keep, own, how, path); err != nil {
			return fmt.Errorf("this node's own %s: %w", path, err)
		}
	}
	return nil
}

// placeOne does so for one path.
func placeOne(root int, dir, keep, own, how, path string) error {
	if how == given {
		if info, err := os.Stat(filepath.Join(own, path)); err != nil || info.Size() == 0 {
			return nil //nolint:nilerr // it has the shared one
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
		if _, none := os.Stat(filepath.Join(own, path)); how != local || none != nil {
			return nil
		}
		if err = makePoint(root, filepath.Join(own, path), path); err == nil {
			at, err = openIn(root, path, unix.O_PATH)
		}
	}
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(at) }()
	mount := -1
	switch how {
	case fresh:
		mount, err = sys.Tmpfs("1777", unix.MOUNT_ATTR_NOSUID|unix.MOUNT_ATTR_NODEV) // for files of everybody
	case kept, dirs, copied:
		if _, err = os.Lstat(keep + path); errors.Is(err, fs.ErrNotExist) {
			var shared string
			if shared, err = securejoin.SecureJoin(dir, path); err == nil {
				err = prepare(dir, keep, how, path, shared)
			}
		}
		if err == nil {
			mount, err = unix.OpenTree(unix.AT_FDCWD, keep+path, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
		}
	case local, given:
		mount, err = unix.OpenTree(unix.AT_FDCWD, filepath.Join(own, path),
			unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	}
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(mount) }()
	return unix.MoveMount(mount, "", at, "", unix.MOVE_MOUNT_F_EMPTY_PATH|unix.MOVE_MOUNT_T_EMPTY_PATH)
}

// makePoint makes an empty file or directory in the shared root, such as own is. Another node may be quicker.
func makePoint(root int, own, path string) error {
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

// prepare makes a node's own file or directory for a path of the root at dir, below keep, with the rights of the
// shared one. It is there whole or not at all, also on a disk that gets full.
func prepare(dir, keep, how, path, shared string) error {
	var st unix.Stat_t
	if err := cmp.Or(unix.Stat(shared, &st), makeAbove(dir, keep, filepath.Dir(path))); err != nil {
		return err
	}
	own := keep + path + ".ssi-" + rand.Text()
	var err error
	switch isDir := st.Mode&unix.S_IFMT == unix.S_IFDIR; {
	case isDir && how == kept:
		err = os.Mkdir(own, 0o700)
	case isDir:
		err = copyDirs(shared, own)
	case how == copied:
		err = copyAll(shared, own)
	case path == machineID:
		err = os.WriteFile(own, []byte(newMachineID()), 0o600)
	default:
		err = os.WriteFile(own, nil, 0o600)
	}
	if err = cmp.Or(err, os.Chown(own, int(st.Uid), int(st.Gid)), unix.Chmod(own, st.Mode&0o7777)); err == nil {
		err = unix.Rename(own, keep+path)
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
