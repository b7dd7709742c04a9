package ctxnode

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/sys"
)

// keepTime is how long a namespace is given to further guests. After that only its processes keep it: it holds the
// root that users had when it was made, which cannot be unmounted from it.
const keepTime = 2 * time.Second

// Spaces makes the mount namespaces for the contexts of this node's guests.
type Spaces struct {
	View func() (*os.File, error) // opens the namespace of those whose context is this node

	mu   sync.Mutex
	made map[id.Node]*os.File
}

// Open opens the namespace of a context, 0 being this node, and its root directory as O_PATH. The caller closes both.
func (s *Spaces) Open(n id.Node) (ns, root int, err error) {
	if n == 0 {
		return s.open(nil)
	}
	return s.open(func(plain *os.Root) (*os.File, error) { return s.leaveFor(n, plain) })
}

// OpenWithOwnPts is like Open for a new namespace whose context is this node, and whose /dev/pts is empty.
func (s *Spaces) OpenWithOwnPts() (ns, root int, err error) {
	var space *os.File
	defer func() { _ = space.Close() }() // if there is one
	return s.open(func(plain *os.Root) (_ *os.File, err error) {
		space, err = copyView(plain, func(name string) error {
			const options = "newinstance,ptmxmode=0666,mode=0620,gid=5" // as on Debian
			err := unix.Mount(name, ptsDir, "devpts", unix.MS_NOSUID|unix.MS_NOEXEC, options)
			return os.NewSyscallError("mount", err)
		})
		return space, err
	})
}

// open opens the view, or the namespace into which leave takes a thread from there.
func (s *Spaces) open(leave func(plain *os.Root) (*os.File, error)) (ns, root int, err error) {
	view, err := s.View()
	if err != nil {
		return -1, -1, err
	}
	defer func() { _ = view.Close() }()
	plain, err := os.OpenRoot("/proc") // that of the view may wait for the node daemon
	if err != nil {
		return -1, -1, err
	}
	defer func() { _ = plain.Close() }()
	s.mu.Lock()
	defer s.mu.Unlock()
	err = sys.OnThread(func() error {
		space := view
		err := errors.Join(unix.Unshare(unix.CLONE_FS), enter(view))
		if err == nil && leave != nil {
			space, err = leave(plain)
		}
		if err != nil {
			return err
		}
		if root, err = unix.Open("/", unix.O_PATH|unix.O_CLOEXEC, 0); err != nil {
			return err
		}
		if ns, err = unix.FcntlInt(space.Fd(), unix.F_DUPFD_CLOEXEC, 0); err != nil {
			_ = unix.Close(root)
		}
		return err
	})
	return ns, root, err
}

func enter(ns *os.File) error {
	return os.NewSyscallError("setns", unix.Setns(int(ns.Fd()), unix.CLONE_NEWNS))
}

// leaveFor takes a thread from the view into the namespace of a context.
func (s *Spaces) leaveFor(n id.Node, plain *os.Root) (*os.File, error) {
	if ns := s.made[n]; ns != nil {
		return ns, enter(ns)
	}
	ns, err := copyView(plain, func(name string) error { return mountDev(n, name) })
	if err != nil {
		return nil, err
	}
	if s.made == nil {
		s.made = map[id.Node]*os.File{}
	}
	s.made[n] = ns
	time.AfterFunc(keepTime, func() { s.forget(n) })
	return ns, nil
}

// copyView takes a thread from the view into a copy of it, and calls mount with the name of that namespace.
func copyView(plain *os.Root, mount func(name string) error) (*os.File, error) {
	if err := share(plain); err != nil {
		return nil, fmt.Errorf("share the mounts of users: %w", err)
	}
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		return nil, os.NewSyscallError("unshare", err)
	}
	name, err := plain.Readlink("thread-self/ns/mnt")
	if err == nil {
		err = mount(name)
	}
	if err != nil {
		return nil, err
	}
	dir, err := plain.Open("thread-self/ns") // a Root follows no link of this kind
	if err != nil {
		return nil, err
	}
	defer func() { _ = dir.Close() }()
	fd, err := unix.Openat(int(dir.Fd()), "mnt", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), name), nil
}

func (s *Spaces) forget(n id.Node) {
	s.mu.Lock()
	ns := s.made[n]
	delete(s.made, n)
	s.mu.Unlock()
	_ = ns.Close()
}

// share has the mounts of the calling thread's namespace propagate to its copies and back, unless its root does so
// already. Those of the kernel are left out, so that who unmounts a copy of them in a chroot takes nothing from
// others; /dev/shm is not, for that of all nodes may be yet to come.
func share(plain *os.Root) error {
	table, err := plain.ReadFile("thread-self/mountinfo")
	if err != nil || rootIsShared(string(table)) {
		return err
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SHARED, ""); err != nil {
		return err
	}
	for _, m := range proc.Mounts(string(table)) {
		if slices.Contains([]string{"/proc", "/sys", "/dev", "/cluster"}, m.Dir) {
			err = errors.Join(err, unix.Mount("", m.Dir, "", unix.MS_REC|unix.MS_SLAVE, ""))
		}
	}
	_ = unix.Mount("", "/dev/shm", "", unix.MS_SHARED, "") // else it is no mount
	return err
}

func rootIsShared(mountinfo string) (is bool) {
	for line := range strings.Lines(mountinfo) {
		if own, _, _ := strings.Cut(line, " - "); strings.Fields(own)[4] == "/" {
			is = strings.Contains(own, " shared:")
		}
	}
	return is
}

// mountDev puts the /dev of a context over that of the calling thread, whose namespace is new and has that name.
func mountDev(n id.Node, namespace string) error {
	if err := unix.Mount("", "/dev", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
		return fmt.Errorf("/dev: %w", err)
	}
	own, err := unix.OpenTree(unix.AT_FDCWD, "/dev", unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_RECURSIVE)
	if err != nil {
		return fmt.Errorf("open_tree /dev: %w", err)
	}
	defer func() { _ = unix.Close(own) }()
	if err := unix.Mount(namespace, "/dev", "tmpfs", unix.MS_RDONLY, "size=4k"); err != nil {
		return fmt.Errorf("mount on /dev: %w", err)
	}
	if err := bind(api.DevicesDir+"/"+dirPrefix+n.String(), "/dev"); err != nil {
		return err
	}
	if err := unix.MoveMount(own, "", unix.AT_FDCWD, LocalDir, unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
		return fmt.Errorf("mount on %s: %w", LocalDir, err)
	}
	for _, name := range mounted() {
		var st unix.Statx_t
		err := unix.Statx(unix.AT_FDCWD, LocalDir+"/"+name, unix.AT_SYMLINK_NOFOLLOW|unix.AT_STATX_DONT_SYNC, 0, &st)
		if err != nil || st.Mode&unix.S_IFMT == unix.S_IFLNK {
			continue
		}
		if err := bind(LocalDir+"/"+name, "/dev/"+name); err != nil {
			return err
		}
	}
	return nil
}

// bind makes a mount that passes nothing back to where it is from.
func bind(from, to string) error {
	err := unix.Mount(from, to, "", unix.MS_BIND, "")
	if err == nil {
		err = unix.Mount("", to, "", unix.MS_SLAVE, "")
	}
	if err != nil {
		return fmt.Errorf("bind %s: %w", from, err)
	}
	return nil
}

// Leave gives the calling thread the /dev of this node. It must have a mount namespace of its own that passes nothing
// on, of which this is the table.
func Leave(mountinfo string) error {
	if n, _ := In(mountinfo, ""); n == 0 || !strings.Contains(mountinfo, " tmpfs mnt:[") {
		return nil // a chroot may have the top only
	}
	return errors.Join(unix.Unmount("/dev", unix.MNT_DETACH), unix.Unmount("/dev", unix.MNT_DETACH))
}
