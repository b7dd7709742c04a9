package upgrade

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/cluster/ics"
	"ssi/internal/config"
	"ssi/internal/keeper"
)

// isMount reports whether a file is mounted at a path: the program of a container, or of users in a shared root.
func isMount(path string) bool {
	var st unix.Statx_t
	return unix.Statx(unix.AT_FDCWD, path, 0, 0, &st) == nil && st.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0
}

// installDir is where install makes a file.
func (a *Agent) installDir() string {
	if isMount(keeper.Exe()) {
		return a.StateDir
	}
	return filepath.Dir(keeper.Exe())
}

// install has the roles and the users of this node find a copy of a program at keeper.Exe.
func (a *Agent) install(ctx context.Context, from string) error {
	program, err := os.Open(from)
	if err != nil {
		return err
	}
	defer func() { _ = program.Close() }()
	exe, here := keeper.Exe(), func(f func() error) error { return f() }
	switch {
	case isMount(exe):
		kept := filepath.Join(a.StateDir, "program")
		if err = copyTo(kept, program); err == nil {
			err = a.cover(here, exe, kept)
		}
	case a.Root == config.RootCFS: // nobody may write beneath CFS
		err = a.InView(func() error { return copyTo(exe, program) })
	default:
		err = copyTo(exe, program)
	}
	if err == nil && (isMount(exe) || a.Root != config.RootCFS) {
		err = a.cover(a.InView, exe, exe)
	}
	if err == nil {
		_, err = preflight(ctx, exe)
	}
	if err != nil {
		return fmt.Errorf("install %s: %w", exe, err)
	}
	return nil
}

// cover mounts a file of this daemon at a path of the namespace that in enters, unless the same is there.
func (a *Agent) cover(in func(func() error) error, path, file string) error {
	tree, err := unix.OpenTree(unix.AT_FDCWD, file, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return fmt.Errorf("open_tree %s: %w", file, err)
	}
	defer func() { _ = unix.Close(tree) }()
	mount := func(flags int) error {
		return unix.MoveMount(tree, "", unix.AT_FDCWD, path, unix.MOVE_MOUNT_F_EMPTY_PATH|flags)
	}
	want, taken := a.sums.of(file), a.Taken()
	return in(func() error {
		const beneath = 0x200 // MOVE_MOUNT_BENEATH of linux/mount.h: there is no moment without a program
		switch {
		case taken && !isMount(path): // `ssi status` is needed most while the server of that root is away
		case a.sums.of(path) == want:
			return nil
		case !isMount(path):
		case mount(beneath) == nil:
			return unix.Unmount(path, unix.MNT_DETACH)
		default: // the kernel does that only for a file that still has its name
			if err := unix.Unmount(path, unix.MNT_DETACH); err != nil {
				return err
			}
		}
		return mount(0)
	})
}

// methodCover asks for coverAgain: nothing → nothing.
const methodCover = "ssi.upgrade.Cover"

// tellClients is for a node whose program is a file of the shared root. When that is replaced, the kernels of the
// others drop what they have mounted over it.
func (a *Agent) tellClients(ctx context.Context) {
	if a.Root != config.RootCFS && a.Root != config.RootNFS {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, stepTime)
	defer cancel()
	var wg sync.WaitGroup
	defer wg.Wait()
	for _, n := range a.Cluster.Members().Load().Nodes {
		if n.State.Alive() {
			wg.Go(func() {
				if _, err := ics.CallJSON[struct{}](ctx, a.Cluster.Transport(), n.Node, methodCover, nil); err != nil {
					a.Log.Warn("users on the peer will run this node's ssi binary",
						"op", "upgrade", "peer", n.Node, "err", err)
				}
			})
		}
	}
}

func (a *Agent) coverAgain(context.Context, struct{}) (none struct{}, err error) {
	if exe := keeper.Exe(); a.Taken() {
		_ = a.InView(func() error { // NFS may not have noticed yet
			return unix.Statx(unix.AT_FDCWD, filepath.Dir(exe), unix.AT_STATX_FORCE_SYNC, unix.STATX_CTIME,
				new(unix.Statx_t))
		})
		err = a.cover(a.InView, exe, exe)
	}
	return none, err
}
