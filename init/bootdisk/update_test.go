package bootdisk

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"ssi/internal/testkit"
)

const k1, k2, k3, k4 = "6.12.9+deb12-amd64", "6.12.10+deb12-amd64", "6.12.11+deb12-amd64", "6.13.1-amd64"

// machine is a boot disk with kernel k1, a shared root, and stand-ins for the distribution's tools.
type machine struct {
	Disk
	t      *testing.T
	calls  []string
	before func(program string) error // called before and after each tool
	room   func() int64
}

func newMachine(t *testing.T) *machine {
	m := &machine{t: t, before: func(string) error { return nil }, room: func() int64 { return 1 << 40 }}
	m.Disk = Disk{Root: t.TempDir(), Shared: t.TempDir(), StateDir: t.TempDir(), Running: k1, Run: m.run,
		free: func(string) (uint64, int64, error) { return 1, m.room(), nil }}
	for _, tool := range []string{updateGrub, "/etc/kernel/postinst.d/initramfs-tools", "/etc/kernel/postinst.d/zz-update-grub",
		"/etc/kernel/postinst.d/initramfs-tools.dpkg-old", "/etc/kernel/postrm.d/initramfs-tools"} {
		testkit.WriteFile(t, m.Root+tool, "", 0o755)
	}
	m.put(m.Root, k1, 1)
	m.put(m.Shared, k1, 1)
	testkit.WriteFile(t, m.Root+"/boot/initrd.img-"+k1, "initrd", 0o644)
	testkit.WriteFile(t, m.Root+grubMenu, debianMenu(k1), 0o600)
	return m
}

// put installs a build of a kernel.
func (m *machine) put(root, release string, build int64) {
	for name, text := range map[string]string{image(root, release): fmt.Sprint("kernel", build),
		modules(root, release) + "/kernel/a.ko": fmt.Sprint("module", build), modules(root, release) + "/modules.dep": "kernel/a.ko:\n"} {
		testkit.WriteFile(m.t, name, text, 0o644)
		testkit.Must(m.t, os.Chtimes(name, time.Time{}, time.Unix(build, 0)))
	}
}

func (m *machine) run(_ context.Context, _ *os.File, program string, args ...string) error {
	m.calls = append(m.calls, program)
	if err := m.before(program); err != nil {
		return err
	}
	switch program {
	case "/etc/kernel/postinst.d/initramfs-tools":
		testkit.WriteFile(m.t, m.Root+"/boot/initrd.img-"+args[0], "initrd", 0o644)
	case "/etc/kernel/postrm.d/initramfs-tools":
	case updateGrub:
		testkit.WriteFile(m.t, m.Root+args[1], debianMenu(slices.MaxFunc(m.kernels(), Compare)), 0o600)
	case "/usr/bin/grub-editenv":
		testkit.WriteFile(m.t, m.Root+grubEnv, "# GRUB Environment Block\n####", 0o644)
	default:
		m.t.Errorf("%s was run", program)
	}
	return m.before(program)
}

func (m *machine) kernels() []string {
	all, err := installed(m.Root)
	testkit.Must(m.t, err)
	return all
}

// boot does what GRUB does with the entry "ssi", and checks that the kernel is complete. A kernel that fails is
// followed by another boot.
func (m *machine) boot(failing string) {
	m.t.Helper()
	menu, err := os.ReadFile(m.Root + grubMenu)
	testkit.Must(m.t, err)
	entry := grubEntry().FindString(string(menu))
	m.Running = releasePattern().FindStringSubmatch(loadLine().FindString(entry))[1]
	if _, rest, ok := strings.Cut(entry, "set "+trialVariable+"='"); ok {
		if trial, _, _ := strings.Cut(rest, "'"); (&update{Disk: m.Disk}).tried() != trial {
			testkit.WriteFile(m.t, m.Root+grubEnv, "# GRUB Environment Block\n"+trialVariable+"="+trial+"\n####", 0o644)
			if trial != failing {
				m.Running = trial
			}
		}
	}
	if _, err := inspect(m.Root, m.Running); err != nil || !exists(m.Root+"/boot/initrd.img-"+m.Running) {
		m.t.Fatalf("the menu starts the incomplete kernel %s: %v", m.Running, err)
	}
}

// expect updates the disk, and checks the record and the kernels on the disk.
func (m *machine) expect(next, fallback, failed string, kernels ...string) {
	m.t.Helper()
	_, err := m.Update(m.t.Context(), false)
	testkit.Must(m.t, err)
	r, err := Read(m.StateDir)
	if err != nil || r.Next != next || r.Fallback != fallback || r.Failed != failed || !slices.Equal(m.kernels(), kernels) {
		m.t.Fatalf("got %+v, %v and %q; want %q", r, err, m.kernels(), []any{next, fallback, failed, kernels})
	}
	m.calls = nil
	if changed, err := m.Update(m.t.Context(), false); changed || err != nil || m.calls != nil {
		m.t.Fatalf("a second update: changed %v, %v, ran %q", changed, err, m.calls)
	}
}

func (m *machine) expectError(text string) {
	m.t.Helper()
	if _, err := m.Update(m.t.Context(), false); err == nil || !strings.Contains(err.Error(), text) {
		m.t.Fatalf("got %v, want %q", err, text)
	}
}

func (m *machine) expectBoot(failing, want string) {
	m.t.Helper()
	if m.boot(failing); m.Running != want {
		m.t.Fatalf("booted %s, want %s", m.Running, want)
	}
}

func TestUpgrades(t *testing.T) {
	m := newMachine(t)
	if changed, err := m.Update(t.Context(), false); changed || err != nil || m.calls != nil {
		t.Fatalf("without a new kernel: changed %v, %v, ran %q", changed, err, m.calls)
	}
	m.put(m.Shared, k2, 1)
	m.expect(k2, k1, "", k1, k2)
	m.expectBoot("", k2)
	m.expect(k2, k1, "", k1, k2)
	m.expectBoot("", k2)

	m.put(m.Shared, k3, 1)
	testkit.Must(t, os.Remove(image(m.Shared, k2))) // the disk keeps the kernel that runs
	m.expect(k3, k2, "", k1, k2, k3)
	m.put(m.Shared, k4, 1) // k3 has never run, so it is no fallback
	m.expect(k4, k2, "", k1, k2, k4)
	m.expectBoot("", k4)
	m.expect(k4, k2, "", k1, k2, k4)

	testkit.Must(t, os.Remove(image(m.Shared, k4))) // the administrator goes back
	m.Pinned = k2
	m.expect(k3, k4, "", k1, k2, k3, k4)
	m.Pinned = ""
	m.expectBoot("", k3)
	m.expect(k3, "", "", k1, k3)
}

func TestFailedKernel(t *testing.T) {
	m := newMachine(t)
	m.put(m.Shared, k2, 1)
	m.expect(k2, k1, "", k1, k2)
	m.expectBoot(k2, k1)
	m.expect(k1, "", k2, k1, k2)
	m.expectBoot("", k1)
	_, err := m.Update(t.Context(), true)
	testkit.Must(t, err)
	m.expect(k2, k1, "", k1, k2)
	m.expectBoot(k2, k1)
	m.put(m.Shared, k2, 2) // a corrected build gets its own trial
	m.expect(k2, k1, "", k1, k2)
	m.expectBoot("", k2)
}

func TestOwnKernels(t *testing.T) {
	m := newMachine(t)
	testkit.WriteFile(t, modules(m.Root, k1)+"/updates/own.ko", "", 0o644)
	m.expect(k1, "", "", k1)
	if !exists(modules(m.Root, k1) + "/updates/own.ko") {
		t.Error("the same build has replaced the disk's own")
	}
	m.put(m.Shared, k1, 2)
	m.expect(k1, "", "", k1)
	if b, _ := os.ReadFile(modules(m.Root, k1) + "/kernel/a.ko"); string(b) != "module2" {
		t.Errorf("after an upgrade within the release, the module is %q", b)
	}
	m.put(m.Root, k3, 1) // installed on the disk by hand
	testkit.WriteFile(t, m.Root+"/boot/initrd.img-"+k3, "initrd", 0o644)
	m.put(m.Shared, k2, 1)
	m.expect(k3, k1, "", k1, k3)
}

func TestUnfinishedPackage(t *testing.T) {
	m := newMachine(t)
	m.put(m.Shared, k2, 1)
	dir := modules(m.Shared, k2)
	testkit.WriteFile(t, dir+"/.fresh-install", "", 0o644)
	m.expect(k1, "", "", k1)
	testkit.Must(t, os.Rename(dir+"/.fresh-install", dir+"/kernel/a.ko.dpkg-new"))
	m.expectError("dpkg has not finished")
	testkit.Must(t, errors.Join(os.Remove(dir+"/kernel/a.ko.dpkg-new"), os.Remove(dir+"/kernel/a.ko")))
	m.expectError("kernel/a.ko is missing")
	m.expectBoot("", k1)
}

func TestFullDisk(t *testing.T) {
	m := newMachine(t)
	m.put(m.Shared, k2, 1)
	m.room = func() int64 { return spare }
	m.expectError("of the boot disk has 256 MiB free")
	m.room = func() int64 { return spare + (2-int64(len(m.kernels())))<<20 } // for one copy
	m.before = func(program string) error {
		if strings.Contains(program, "postinst") {
			return errors.New("no space left")
		}
		return nil
	}
	m.expectError("no space left")
	if left, _ := filepath.Glob(m.Root + "/*/*" + k2); left != nil || exists(modules(m.Root, k2)) {
		t.Errorf("the failed kernel has left %q", left)
	}
	m.expectBoot("", k1)
	m.before = func(string) error { return nil }
	m.expect(k2, k1, "", k1, k2)
	m.put(m.Shared, k3, 1)
	m.expect(k3, k1, "", k1, k3)
}

// TestCrashes interrupts the replacement of one copy by another before and after each tool.
func TestCrashes(t *testing.T) {
	for point, crashed := 0, true; crashed; point++ {
		m := newMachine(t)
		m.put(m.Shared, k2, 1)
		m.expect(k2, k1, "", k1, k2)
		m.put(m.Shared, k3, 1)
		left := point
		m.before = func(string) error {
			if left--; left == -1 {
				panic("power cut")
			}
			return nil
		}
		func() {
			defer func() { crashed = recover() != nil }()
			_, err := m.Update(t.Context(), false)
			testkit.Must(t, err)
		}()
		left = -1
		testkit.WriteFile(t, modules(m.Root, ".ssi-new/kernel/a.ko"), "mod", 0o644)
		m.boot("")
		_, err := m.Update(t.Context(), false)
		testkit.Must(t, err)
		m.expectBoot("", k3)
		if !crashed && point < 6 {
			t.Fatalf("only %d points were tested", point)
		}
	}
}

func TestFirmware(t *testing.T) {
	m := newMachine(t)
	m.Loaders = []string{"usr/lib/shim/shim", "usr/lib/missing"}
	testkit.WriteFile(t, m.Shared+"/lib/firmware/bnx2/a.fw", "new", 0o644)
	testkit.WriteFile(t, m.Shared+"/lib/firmware/b.fw", "old", 0o644)
	testkit.WriteFile(t, m.Shared+"/usr/lib/shim/shim", "new", 0o644)
	testkit.WriteFile(t, m.Root+"/lib/firmware/b.fw", "new", 0o644)
	testkit.Must(t, errors.Join(os.Symlink("bnx2/a.fw", m.Shared+"/lib/firmware/link"),
		os.Chtimes(m.Shared+"/lib/firmware/b.fw", time.Time{}, time.Unix(1, 0))))
	if changed, err := m.Update(t.Context(), false); !changed || err != nil || !slices.Contains(m.calls, "/etc/kernel/postinst.d/initramfs-tools") {
		t.Errorf("changed %v, %v, ran %q", changed, err, m.calls)
	}
	for _, name := range []string{"/lib/firmware/link", "/lib/firmware/b.fw", "/usr/lib/shim/shim"} {
		if b, err := os.ReadFile(m.Root + name); string(b) != "new" {
			t.Errorf("%s: %q, %v", name, b, err)
		}
	}
	m.expect(k1, "", "", k1)
}

func TestKeepInstalled(t *testing.T) {
	_, got, _ := strings.Cut(KeepInstalled(k1, "", k1), "\n")
	if want := `APT::NeverAutoRemove:: "^linux-image-6\.12\.9\+deb12-amd64(-unsigned)?$";` + "\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
