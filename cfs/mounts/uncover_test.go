package mounts

import (
	"errors"
	"os"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/cfs/cfsd"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/netboot/initramfs"
)

func inside() vmtest.Inside {
	return vmtest.Inside{Test: "TestUncover.*", Modules: []string{"fuse"}, Env: "SSI_TEST_INSIDE"}
}

func TestMain(m *testing.M) { inside().Main(m) }

// TestMachine runs the tests of uncoverTree on Linux 6.12.
func TestMachine(t *testing.T) {
	inside().Run(t, func(binary, tree string, modules []string, image string) error {
		_, err := initramfs.Build(t.Context(), initramfs.Config{Binary: binary, Tree: tree, Modules: modules}, image)
		return err
	})
}

// coveredTree has the mount "upper", with nested, stacked and hidden submounts, on top of the mount "lower".
type coveredTree struct {
	*testing.T
	dir            string
	users, service *Namespace // the second is a slave of the first
}

func newCoveredTree(t *testing.T) coveredTree {
	testkit.NeedRoot(t, "it mounts")
	c := coveredTree{T: t, dir: t.TempDir()}
	unshare := func(ns **Namespace, propagation uintptr) error {
		if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
			return err
		}
		f, err := os.Open("/proc/thread-self/ns/mnt")
		t.Cleanup(func() { _ = f.Close() })
		*ns = namespaceOf(f)
		return errors.Join(err, unix.Mount("", "/", "", unix.MS_REC|propagation, ""))
	}
	mount := func(name, at string) error {
		at = c.dir + at
		return errors.Join(unix.Mount(name, at, "tmpfs", 0, ""), unix.Mount("", at, "", unix.MS_SHARED, ""),
			os.MkdirAll(at+"/a/b", 0o700), os.WriteFile(at+"/name", []byte(name), 0o600))
	}
	testkit.Must(t, sys.OnThread(func() error {
		if err := unshare(&c.users, unix.MS_PRIVATE); err != nil {
			return err
		}
		return errors.Join(mount("lower", ""), mount("upper", ""), mount("hidden", "/a/b"), mount("covered", "/a"),
			mount("inner", "/a"), mount("nested", "/a/a"), unshare(&c.service, unix.MS_SLAVE))
	}))
	return c
}

func (c coveredTree) mounts(ns *Namespace) []proc.Mount {
	mounted, err := ns.Mounts(c.Context())
	testkit.Must(c, err)
	return mounted
}

func (c coveredTree) uncover() error {
	return uncoverTree(c.Context(), c.users, c.dir, Top(c.mounts(c.users), c.dir).ID)
}

// expect checks that both namespaces have all submounts in the mount top.
func (c coveredTree) expect(top string) {
	c.Helper()
	for _, ns := range []*Namespace{c.users, c.service} {
		var names []string
		for _, m := range mountTree(c.mounts(ns), c.dir) {
			names = append(names, m.Source+strings.TrimPrefix(m.Dir, c.dir))
		}
		want := []string{"nested/a/a", "inner/a", "covered/a", "hidden/a/b", top}
		if gate := gated(c.mounts(ns), c.dir); gate || !slices.Equal(names, want) {
			c.Fatalf("mounts: %v, gate: %t; want %v and no gate", names, gate, want)
		}
	}
}

// open opens a file. The search of /proc omits this process, so only the kernel knows of it.
func (c coveredTree) open(ns *Namespace, path string) (f *os.File) {
	testkit.Must(c, ns.Do(c.Context(), func() (err error) { f, err = os.Open(c.dir + path); return err }))
	return f
}

func TestUncoverOnlyIfUnused(t *testing.T) {
	c := newCoveredTree(t)
	for _, ns := range []*Namespace{c.users, c.service} {
		for _, path := range []string{"/name", "/a/name", "/a/a/name"} {
			f := c.open(ns, path)
			if err := c.uncover(); !errors.Is(err, unix.EBUSY) {
				t.Fatalf("with %s open: %v, want EBUSY", path, err)
			}
			c.expect("upper")
			testkit.Must(t, f.Close())
		}
	}
	testkit.Must(t, c.uncover())
	c.expect("lower")
}

func TestUncoverGateDelaysCalls(t *testing.T) {
	c := newCoveredTree(t)
	for name, call := range map[string]func() error{
		"open":   func() error { return os.WriteFile(c.dir+"/a/new", nil, 0o600) },
		"list":   func() error { _, err := os.ReadDir(c.dir); return err },
		"chdir":  func() error { return unix.Chdir(c.dir) },
		"mkdir":  func() error { return unix.Mkdir(c.dir+"/new", 0o700) },
		"rename": func() error { return unix.Rename(c.dir+"/name", c.dir+"/renamed") },
		"stat":   func() error { return unix.Stat(c.dir, new(unix.Stat_t)) },
		"statfs": func() error { return unix.Statfs(c.dir, new(unix.Statfs_t)) },
	} {
		var g *gate
		testkit.Must(t, c.users.Do(t.Context(), func() (err error) { g, err = mountGate(c.dir); return err }))
		result := make(chan error, 1)
		go func() { result <- c.service.Do(t.Context(), call) }()
		testkit.Eventually(t, name+" at the gate", func() bool {
			n, _ := unix.Poll([]unix.PollFd{{Fd: int32(g.conn.File().Fd()), Events: unix.POLLIN}}, 0)
			return n == 1
		})
		testkit.Must(t, c.users.Do(t.Context(), g.open))
		if err := testkit.Receive(t, name, result); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestUncoverFailsClosed(t *testing.T) {
	c := newCoveredTree(t)
	only := c.dir + "/only-in-upper"
	testkit.Must(t, c.users.Do(t.Context(), func() error {
		return errors.Join(os.Mkdir(only, 0o700), unix.Mount("lost", only, "tmpfs", 0, ""))
	}))
	if err := c.uncover(); !errors.Is(err, unix.ENOENT) {
		t.Errorf("without a mount point: %v, want ENOENT", err)
	}
	err := c.service.Do(t.Context(), func() error { return os.Mkdir(only, 0o700) })
	if !errors.Is(err, unix.ENOTCONN) {
		t.Errorf("mkdir in the incomplete tree: %v, want ENOTCONN", err)
	}
}

func TestCheckMovable(t *testing.T) {
	const table = `1 0 0:1 / / rw shared:1 - tmpfs root rw
2 1 0:2 / /dev rw shared:2 - devtmpfs dev rw
3 1 8:1 / /mnt rw shared:3 - ext4 /dev/sda1 rw
4 3 0:2 / /mnt/dev rw shared:2 - devtmpfs dev rw
`
	testkit.Must(t, checkMovable(proc.Mounts(table), "/mnt", cfsd.Plan{}))
	recursive := table + "5 4 0:3 / /mnt/dev/pts rw shared:4 - devpts pts rw\n"
	if checkMovable(proc.Mounts(recursive), "/mnt", cfsd.Plan{}) == nil {
		t.Error("a recursive bind mount of /dev can be moved, which would unmount /dev/pts")
	}
}
