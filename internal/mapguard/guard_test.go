package mapguard

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/netboot/initramfs"
)

func inside() vmtest.Inside { return vmtest.Inside{Test: "TestGuard", Env: "SSI_TEST_INSIDE"} }

func TestMain(m *testing.M) { inside().Main(m) }

// TestMachine runs TestGuard on Linux 6.12.
func TestMachine(t *testing.T) {
	inside().Run(t, func(binary, tree string, modules []string, image string) error {
		_, err := initramfs.Build(t.Context(), initramfs.Config{Binary: binary, Tree: tree, Modules: modules}, image)
		return err
	})
}

func TestGuard(t *testing.T) {
	if os.Getenv(inside().Env) == "" {
		t.Skip("TestMachine runs it, because it would attach a security program to all processes of this computer")
	}
	testkit.Must(t, unix.Mount("cgroup2", "/sys/fs/cgroup", "cgroup2", 0, ""))
	runtime.LockOSThread()
	segment, err := unix.SysvShmGet(unix.IPC_PRIVATE, 4096, 0o600)
	testkit.Must(t, err)
	at, err := sys.Anchor(int32(segment), 4096)
	testkit.Must(t, err)
	fd, err := unix.Open(fmt.Sprintf("/proc/self/map_files/%x-%x", at.Start, at.End), unix.O_RDWR, 0)
	testkit.Must(t, err)
	var st unix.Stat_t
	testkit.Must(t, unix.Fstat(fd, &st))
	attach := func(when string, want error) {
		t.Helper()
		if _, err := sys.Anchor(int32(segment), 4096); !errors.Is(err, want) {
			t.Errorf("%s: shmat gives %v, want %v", when, err, want)
		}
	}
	var g Guard
	for _, f := range []File{{FD: fd}, {FUSE: sys.FileID{Device: st.Dev, Inode: st.Ino}}} {
		end := g.Allow(unix.Gettid())
		testkit.Must(t, g.Add(f))
		attach("allowed", nil)
		end()
		attach("guarded", unix.EPERM)
		_, err = unix.Mmap(fd, 0, 4096, unix.PROT_READ, unix.MAP_SHARED)
		testkit.Must(t, err)
		g.Remove(f)
		attach("removed", nil)
	}

	var stored *os.File
	store := func(f *os.File) {
		previous := stored
		if f != nil {
			stored, err = sys.Dup(f)
			testkit.Must(t, err)
		}
		_ = previous.Close()
	}
	var first, second, third Guard
	first.Keep(store)
	testkit.Must(t, first.Add(File{FD: fd}))
	first.program.close()
	attach("after the first owner's exit", unix.EPERM)
	testkit.Must(t, second.Add(File{FD: fd}))
	second.Keep(store)
	end := second.Allow(unix.Gettid())
	attach("allowed by the second owner", nil)
	end()
	second.program.close()
	attach("after the second owner's exit", unix.EPERM)
	duplicate, err := sys.Dup(stored)
	testkit.Must(t, errors.Join(err, End(duplicate)))
	attach("ended", nil)
	if third.Keep(store); stored.Close() == nil {
		t.Error("an empty guard has not replaced the stored one")
	}
}
