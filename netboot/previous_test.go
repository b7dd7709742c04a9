package netboot

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"ssi/cluster/registry"
	"ssi/internal/config"
	"ssi/internal/testkit"
	"ssi/netboot/initramfs"
	"ssi/netboot/loader"
	"ssi/netboot/machine"
)

func TestAttempts(t *testing.T) {
	var a attempts
	mac := machine.MAC{2}
	boot := func(release string, starts, wantPrevious bool) {
		t.Helper()
		a.begin(mac, release) // GRUB asks more than once
		previous := a.begin(mac, release)
		if previous != wantPrevious || (len(a.failed(release)) > 0) != wantPrevious {
			t.Fatalf("previous %v, failed %q", previous, a.failed(release))
		}
		if !previous {
			a.loaded(mac)
			a.loaded(mac) // a retry of the download, or a mirror
		}
		if starts {
			a.started(mac)
		}
	}
	boot("2", false, false)
	boot("2", true, false)
	boot("2", false, false)
	boot("2", false, false)
	boot("2", true, true)
	boot("2", true, true)
	boot("3", true, false)
}

// TestPreviousIsReused upgrades and goes back. No kernel is installed, so any build would fail.
func TestPreviousIsReused(t *testing.T) {
	s := &stock{dir: t.TempDir(), root: t.TempDir()}
	built := func(release string) {
		_, stamp, err := s.describe(config.Netboot{Kernel: release}, "", initramfs.Config{})
		testkit.Must(t, errors.Join(err, s.remove(kernelName, initramfsName)))
		for name, text := range map[string]string{kernelName: release, initramfsName: release, stampName: stamp} {
			testkit.WriteFile(t, s.path(name), text, 0o600)
		}
	}
	expect := func(next, previous string, want ...string) {
		t.Helper()
		testkit.Must(t, MakePrevious(t.Context(), s.dir, s.root, config.Netboot{Kernel: next}, previous, initramfs.Config{}))
		for i, name := range imageNames() {
			if got, _ := os.ReadFile(s.path(name)); string(got) != want[i] {
				t.Errorf("%s: got %q, want %q", name, got, want[i])
			}
		}
	}
	built("1")
	expect("2", "1", "1", "1", "1", "1")
	if _, _, err := MakeFiles(t.Context(), s.dir, s.root, config.Netboot{Kernel: "2"}, "", initramfs.Config{}); err == nil {
		t.Fatal("a kernel that is not installed was built")
	}
	expect("2", "1", "1", "1", "1", "1")
	built("2")
	expect("2", "1", "2", "2", "1", "1")
	expect("1", "", "1", "1", "", "")
	if _, news, err := MakeFiles(t.Context(), s.dir, s.root, config.Netboot{Kernel: "1"}, "", initramfs.Config{}); news || err != nil {
		t.Errorf("the files were built again: %v", err)
	}
}

func TestMirrorKeepsPrevious(t *testing.T) {
	s := New(Config{Dir: t.TempDir()})
	testkit.WriteFile(t, s.stock.path(kernelName), "old", 0o600)
	old := File{Name: previousKernel, Size: 3, Sum: fmt.Sprintf("%x", sha256.Sum256([]byte("old")))}
	testkit.Must(t, s.fetchAll(t.Context(), &Shared{Files: []File{old}})) // there is no server
	if got, _ := os.ReadFile(s.stock.path(previousKernel)); string(got) != "old" {
		t.Errorf("got %q", got)
	}
	if checkRoom(s.Dir, File{Size: 1 << 60}) == nil {
		t.Error("a file larger than the disk is accepted")
	}
}

// Release e6d5524d refuses a list that has a name which it does not know.
func TestNewFilesAreExtra(t *testing.T) {
	w := &term{Service: New(Config{Registry: &memory{store: registry.NewStore()}})}
	files := []File{{Name: kernelName}, {Name: previousKernel}, {Name: previousInitramfs}, {Name: loader.Shim}, {Name: loader.GRUB}}
	testkit.Must(t, w.share(t.Context(), Shared{Files: files}))
	e, err := w.Registry.Stale().Get(keyShared)
	testkit.Must(t, err)
	var old struct{ Files []File }
	if err := json.Unmarshal(e.Value, &old); err != nil || !slices.Equal(old.Files, files[:1]) {
		t.Errorf("the release reads %v, %v", old.Files, err)
	}
	if shared, _, err := readShared(w.Registry.Stale()); err != nil || !slices.Equal(shared.Files, files) {
		t.Errorf("got %+v, %v", shared, err)
	}
}

// TestRefresh: a leader serves its new files without being asked for one, and the next leader gets the previous kernel.
func TestRefresh(t *testing.T) {
	w := newWire(t)
	first, next := w.node("s0", "10.9.0.1/24", true), w.node("s1", "10.9.0.2/24", false)
	stop := first.serve()
	testkit.Eventually(t, "it serves", func() bool { return first.Status().Does != "" })
	for from, to := range map[string]string{kernelName: previousKernel, initramfsName: previousInitramfs} {
		testkit.Must(t, os.Rename(filepath.Join(first.Dir, from), filepath.Join(first.Dir, to)))
	}
	kernel := bzImage()
	copy(kernel[0x300:], "6.13")
	for name, b := range map[string][]byte{kernelName: kernel, initramfsName: archive(1 << 10), previousStamp: nil} {
		testkit.WriteFile(t, filepath.Join(first.Dir, name), b, 0o600)
	}
	if release, err := first.Refresh(t.Context()); err != nil || release != "6.13.0-test" || next.Release() != release {
		t.Fatalf("got %q, %v; the cluster has %q", release, err, next.Release())
	}
	stop()
	next.dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
		return dialFrom(ctx, next.ns, network, addr)
	}
	next.serve()
	testkit.Eventually(t, "the next one serves", func() bool { return next.Status().Does != "" })
	if _, ok := next.shelf.Tree().Lookup(previousInitramfs); !ok || !next.serving.Load().previous {
		t.Errorf("it has only %q", next.shelf.Tree().Names())
	}
}
