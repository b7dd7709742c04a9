package nfsd

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
)

// assembly is where Export puts together what is served, in a mount namespace that nobody else sees.
const assembly = "/proc"

// export is a file system that is served.
type export struct {
	path string   // where it is mounted, from the root
	top  *os.File // its own root
	fsid uint32

	denied bool // the kernel cannot serve it
}

// name is a path for the kernel, which does not follow a link at the end.
func (e export) name() string { return fmt.Sprintf("/proc/self/fd/%d/.", e.top.Fd()) }

// tree is the file systems that are served, as they are mounted in each other.
type tree struct {
	namespace *os.File // the mounts are as long as it is
	exports   []export
}

func (t *tree) close() {
	if t.namespace != nil {
		_ = t.namespace.Close()
	}
	for _, e := range t.exports {
		_ = e.top.Close()
	}
}

// Export says which file systems are served: that of the root and those that are mounted below it at these
// directories, which are absolute there. What else is mounted is not seen by clients. It is to be called again when
// mounts changed; clients keep what they have open. One that the kernel cannot serve is left out, and in the error;
// the others are served then.
//
// The kernel is given a tree without other mounts, for it would ask mountd about them, and a client would wait for
// ever.
func (s *Server) Export(below []string) error {
	below = slices.Sorted(slices.Values(below)) // what is mounted in another comes after it
	proc, err := os.Open("/proc")               // that of this thread, which the other may not have
	if err != nil {
		return err
	}
	defer func() { _ = proc.Close() }()
	var t tree
	if err := s.In(func() error { return t.assemble(proc, s.Root, below) }); err != nil {
		t.close()
		return fmt.Errorf("nfsd: build the export tree: %w", err)
	}
	if err := s.tell(t.exports[0], forever); err != nil {
		t.close()
		return err
	}
	before := s.tree
	s.tree = t
	defer before.close()
	var wrong error
	for i, e := range t.exports[1:] {
		if err := s.tell(e, forever); err != nil {
			e.denied = true
			t.exports[1+i] = e
			wrong = errors.Join(wrong, fmt.Errorf("%s cannot be served: %w", e.path, err), s.tell(e, forever))
		}
	}
	for _, e := range before.exports {
		wrong = errors.Join(wrong, s.tell(e, "1")) // the kernel drops what has expired
	}
	if s.Root == "" { // the directories above are new ones
		return wrong
	}
	return errors.Join(wrong, t.announce(before))
}

// Served returns the sorted directories from Export that clients can reach.
func (s *Server) Served() (dirs []string) {
	for _, e := range s.tree.exports {
		if e.path != "/" && !slices.ContainsFunc(s.tree.exports, func(o export) bool {
			return o.denied && strings.HasPrefix(e.path+"/", o.path+"/")
		}) {
			dirs = append(dirs, e.path)
		}
	}
	return dirs
}

// announce has clients look again where a file system came or went: they believe what they know of a directory until
// it changes. An fchownat(2) that changes nothing is a change.
func (t *tree) announce(before tree) error {
	for _, e := range slices.Concat(t.exports, before.exports) {
		is := func(o export) bool { return o.path == e.path }
		if slices.ContainsFunc(t.exports, is) && slices.ContainsFunc(before.exports, is) || e.path == "/" {
			continue
		}
		dir := filepath.Join(".", filepath.Dir(e.path))
		if err := unix.Fchownat(int(t.exports[0].top.Fd()), dir, -1, -1, 0); err != nil {
			return fmt.Errorf("nfsd: notify clients of a mount change at %s: %w", e.path, err)
		}
	}
	return nil
}

// assemble makes the tree on a thread of its own.
func (t *tree) assemble(proc *os.File, root string, below []string) error {
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		return err
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return err
	}
	ns, err := unix.Openat(int(proc.Fd()), "thread-self/ns/mnt", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	t.namespace = os.NewFile(uintptr(ns), "export mount namespace")
	var trees []int
	defer func() {
		for _, fd := range trees {
			_ = unix.Close(fd)
		}
	}()
	paths := append([]string{"/"}, below...)
	for i, path := range paths {
		if i == 0 && root == "" {
			fd, err := sys.Tmpfs("755", 0) // for nothing but directories
			if err != nil {
				return err
			}
			trees = append(trees, fd)
			continue
		}
		fd, err := unix.OpenTree(unix.AT_FDCWD, filepath.Join(root, path), unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
		if err != nil {
			return fmt.Errorf("%s: %w", path, err)
		}
		trees = append(trees, fd)
	}
	for i, path := range paths {
		if root == "" {
			if err := os.MkdirAll(filepath.Join(assembly, path), 0o755); err != nil {
				return err
			}
		}
		if err := unix.MoveMount(trees[i], "", unix.AT_FDCWD, filepath.Join(assembly, path),
			unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
			return fmt.Errorf("%s: %w", path, err)
		}
		top, err := os.Open(filepath.Join(assembly, path))
		if err != nil {
			return err
		}
		t.exports = append(t.exports, export{path: path, top: top, fsid: fsid(path)})
	}
	return detachOthers(proc)
}

// detachOthers unmounts the copies that came with the namespace: each would keep its disk busy after it has been
// unmounted where people see it. Only the topmost are named, so that no file system but the root is asked anything.
func detachOthers(dir *os.File) error {
	table, err := unix.Openat(int(dir.Fd()), "thread-self/mountinfo", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	f := os.NewFile(uintptr(table), "mountinfo")
	text, err := io.ReadAll(f)
	if err := errors.Join(err, f.Close()); err != nil {
		return err
	}
	count := map[string]int{} // of the mounts on a directory
	for _, m := range proc.Mounts(string(text)) {
		count[m.Dir]++
	}
	for at, n := range count {
		above := filepath.Dir(at)
		for above != "/" && count[above] == 0 {
			above = filepath.Dir(above)
		}
		if at == "/" || at == assembly || above != "/" {
			continue
		}
		for range n {
			_ = unix.Unmount(at, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW) // one that stays does not hinder serving
		}
	}
	return nil
}

// fsid is the number that handles of clients have for a file system. It must be the same after a restart; 0 is the
// root of NFS 4.
func fsid(path string) uint32 {
	if path == "/" {
		return 0
	}
	h := fnv.New32a()
	_, _ = h.Write([]byte(path))
	return max(1, h.Sum32())
}

// tell tells the kernel of a file system, until a time in seconds since 1970.
func (s *Server) tell(e export, until string) error {
	path := e.name()
	if e.denied { // clients see the directory beneath it, and the kernel asks nobody
		return order(filepath.Join(caches, "nfsd.export", "channel"), fmt.Sprintf("%s %s %s", domain, path, until))
	}
	err := order(filepath.Join(caches, "nfsd.export", "channel"),
		fmt.Sprintf("%s %s %s %d %s %s %d", domain, path, until, s.flags, nobody, nobody, e.fsid))
	if err != nil || until != forever { // another one may have its number by now
		return err
	}
	number := binary.NativeEndian.AppendUint32(nil, e.fsid)
	return order(filepath.Join(caches, "nfsd.fh", "channel"),
		fmt.Sprintf("%s 1 \\x%x %s %s", domain, number, forever, path))
}
