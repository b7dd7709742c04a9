package nfsd

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/netboot/initramfs"
)

const inside = "SSI_TEST_IN_MACHINE"

// served is the test of the server: few computers have the module nfsd.
func served() vmtest.Inside {
	return vmtest.Inside{Test: "TestServe", Modules: []string{"nfsd", "nfsv4"}, Env: inside}
}

func TestMain(m *testing.M) { served().Main(m) }

// TestMachineServe runs TestServe in a machine.
func TestMachineServe(t *testing.T) {
	served().Run(t, func(binary, tree string, modules []string, image string) error {
		_, err := initramfs.Build(t.Context(), initramfs.Config{Binary: binary, Tree: tree, Modules: modules}, image)
		return err
	})
}

// TestServe: this machine serves a root to itself.
func TestServe(t *testing.T) {
	if os.Getenv(inside) == "" {
		t.Skip("TestMachineServe runs it in a machine, which has the module nfsd")
	}
	lo, err := netlink.LinkByName("lo")
	testkit.Must(t, err)
	testkit.Must(t, netlink.LinkSetUp(lo))
	root, at := "/tmp/a root", "/tmp/mounted"
	testkit.Must(t, errors.Join(os.Mkdir(root, 0o755), os.Mkdir(at, 0o755)))
	testkit.Must(t, unix.Mount("tmpfs", root, "tmpfs", 0, "mode=755"))
	below := filepath.Join(root, "below") // what is mounted in the root is not part of it, and holds nobody up
	testkit.Must(t, os.Mkdir(below, 0o755))
	testkit.Must(t, unix.Mount("tmpfs", below, "tmpfs", 0, ""))
	testkit.Must(t, os.WriteFile(filepath.Join(below, "other"), nil, 0o644))
	in := func(f func() error) error {
		return sys.OnThread(func() error { return errors.Join(unix.Unshare(unix.CLONE_FS), f()) })
	}
	c := Config{Root: root, In: in, Listen: []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:2049")}, Clients: "/tmp/clients", Threads: 2,
		Lease: 10 * time.Second, Grace: 2 * testkit.Patience, Fail: func(err error) { t.Error(err) }}
	s, err := Start(t.Context(), c)
	testkit.Must(t, err)
	mount := func() error {
		return unix.Mount("127.0.0.1:/", at, "nfs", 0, "vers=4.2,proto=tcp,sec=sys,hard,addr=127.0.0.1,clientaddr=127.0.0.1")
	}
	mounted := make(chan error, 1)
	go func() { mounted <- mount() }() // waits until it is admitted
	local := netip.MustParseAddr("127.0.0.1")
	testkit.Must(t, s.Admit([]netip.Addr{local}))
	testkit.Must(t, testkit.Receive(t, "mounted", mounted))

	file := filepath.Join(at, "file")
	testkit.Must(t, os.WriteFile(file, []byte("hello"), 0o640))
	testkit.Must(t, os.Chown(file, 0, 4321))
	if b, err := os.ReadFile(filepath.Join(root, "file")); err != nil || string(b) != "hello" {
		t.Errorf("the server has %q, %v", b, err)
	}

	// What is mounted below is seen once it is exported, and no longer than that.
	sees := func(want ...string) {
		t.Helper()
		var names []string
		testkit.Eventually(t, fmt.Sprintf("a client sees %v below", want), func() bool {
			entries, err := os.ReadDir(filepath.Join(at, "below"))
			names = nil
			for _, e := range entries {
				names = append(names, e.Name())
			}
			return err == nil && slices.Equal(names, want)
		})
	}
	sees()
	testkit.Must(t, s.Export([]string{"/below"}))
	sees("other")
	testkit.Must(t, os.WriteFile(filepath.Join(at, "below/new"), nil, 0o644))
	testkit.Must(t, unix.Unmount(filepath.Join(at, "below"), unix.MNT_DETACH))
	testkit.Must(t, s.Export(nil))
	sees()
	if _, err := os.Stat(filepath.Join(below, "new")); err != nil {
		t.Error(err)
	}

	// ramfs has no file handles.
	testkit.Must(t, errors.Join(os.Mkdir(root+"/ram", 0o755), unix.Mount("ramfs", root+"/ram", "ramfs", 0, "")))
	for _, bad := range []string{"/ram", "/missing"} {
		if err := s.Export([]string{"/below", bad}); err == nil || !slices.Equal(s.Served(), []string{"/below"}) {
			t.Errorf("export with %s: %v; served: %v", bad, err, s.Served())
		}
	}
	testkit.Must(t, s.Export(nil))

	// A user is in more groups than a request names.
	var many []uint32
	for g := range uint32(40) {
		many = append(many, 5000+g)
	}
	reads := func() error {
		return sys.OnThread(func() error {
			if err := unix.Setgroups(nil); err != nil {
				return err
			}
			if _, _, e := syscall.RawSyscall(syscall.SYS_SETRESGID, 4000, 4000, 4000); e != 0 {
				return e
			}
			if _, _, e := syscall.RawSyscall(syscall.SYS_SETRESUID, 4000, 4000, 4000); e != 0 {
				return e
			}
			_, err := os.ReadFile(file)
			return err
		})
	}
	if err := reads(); !errors.Is(err, os.ErrPermission) {
		t.Errorf("a stranger reads: %v", err)
	}
	testkit.Must(t, Groups(map[uint32][]uint32{4000: append(many, 4321)}))
	testkit.Eventually(t, "a member of the group reads", func() bool { return reads() == nil })

	other := c
	other.Clients = "/tmp/others"
	if _, err := Start(t.Context(), other); err == nil || !strings.Contains(err.Error(), "already runs an NFS server") {
		t.Errorf("another server takes its place: %v", err)
	}

	// Another daemon starts it again: who has a lock keeps it.
	f, err := os.OpenFile(file, os.O_RDWR, 0)
	testkit.Must(t, err)
	testkit.Must(t, unix.Flock(int(f.Fd()), unix.LOCK_EX))
	s, err = Start(t.Context(), c)
	testkit.Must(t, err)
	testkit.Must(t, s.Admit([]netip.Addr{local}))
	if _, err := f.WriteAt([]byte("again"), 0); err != nil {
		t.Errorf("written after a restart: %v", err)
	}
	testkit.Must(t, f.Sync())
	testkit.Eventually(t, "the server waits for nobody, now that its client is back", func() bool {
		b, err := os.ReadFile("/proc/fs/nfsd/v4_end_grace")
		return err == nil && string(b) == "Y\n"
	})
	own, err := os.OpenFile(filepath.Join(root, "file"), os.O_RDWR, 0)
	testkit.Must(t, err)
	lock := unix.Flock_t{Type: unix.F_WRLCK} // flock(2) of a client is a lock of this kind here
	testkit.Must(t, unix.FcntlFlock(own.Fd(), unix.F_GETLK, &lock))
	if lock.Type == unix.F_UNLCK {
		t.Error("the lock of a client is lost in a restart")
	}
	testkit.Must(t, errors.Join(own.Close(), f.Close()))

	// One that is not admitted any more is refused at once.
	testkit.Must(t, s.Admit(nil))
	if _, err := os.Create(filepath.Join(at, "late")); err == nil {
		t.Error("a client that is not admitted any more writes")
	}
	if _, err := os.Stat(filepath.Join(root, "late")); err == nil {
		t.Error("a client that is not admitted any more has written")
	}
	if b, err := os.ReadFile("/proc/fs/nfsd/portlist"); err != nil || strings.Count(string(b), "\n") > 1 {
		t.Errorf("it listens at %s, %v", b, err)
	}
	testkit.Must(t, s.Stop())
}
