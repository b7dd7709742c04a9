package storage

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/internal/blockdev"
	"ssi/cfs/reserve"
	"ssi/internal/testkit"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/netboot/initramfs"
)

const (
	dmsetup     = "/usr/sbin/dmsetup"
	diskSectors = 256 << 11
)

func insideMultipath() vmtest.Inside {
	return vmtest.Inside{Test: "TestMachineMultipath", Env: "SSI_TEST_PATHS",
		Modules: []string{"virtio_pci", "virtio_scsi", "sd_mod", "dm_multipath", "dm_round_robin"}}
}

// TestMachineMultipath runs in a machine that has four paths to one iSCSI disk. Two multipath maps of two paths each
// stand for two servers.
func TestMachineMultipath(t *testing.T) {
	if inside := insideMultipath(); os.Getenv(inside.Env) == "" {
		testkit.Program(t, dmsetup)
		inside.Equip = func(n *vmtest.Net, spec *vm.Spec) {
			image := testkit.WriteFile(t, t.TempDir()+"/disk", "", 0o600)
			testkit.Must(t, os.Truncate(image, 512*diskSectors))
			target := n.Target(image)
			for _, name := range []string{"a1", "a2", "b1", "b2"} {
				target.AttachAs(spec, name)
			}
		}
		inside.Run(t, func(binary, tree string, modules []string, image string) error {
			_, err := initramfs.Build(t.Context(), initramfs.Config{Binary: binary, Tree: tree, Modules: modules, Plain: true,
				Programs: []initramfs.Program{{Source: dmsetup}}}, image)
			return err
		})
		return
	}
	for _, path := range "abcd" {
		testkit.Eventually(t, "path "+string(path), func() bool { return canWrite("/dev/sd" + string(path)) })
	}
	const table = "0 %d multipath 0 0 1 1 round-robin 0 2 1 %s 1 %s 1"
	a := makeMap(t, "mpath-a", fmt.Sprintf(table, diskSectors, "/dev/sda", "/dev/sdb"))
	b := makeMap(t, "mpath-b", fmt.Sprintf(table, diskSectors, "/dev/sdc", "/dev/sdd"))
	checkMultipathFencing(t, a, b)

	whole := makeMap(t, "LVM-whole", fmt.Sprintf("0 %d linear %s 2048", diskSectors-8192, a))
	half := makeMap(t, "LVM-half", fmt.Sprintf("0 %d linear %s 2048", diskSectors/2, b))
	_, err := sharedBackend{}.serial("", whole)
	if _, refused := (sharedBackend{}).serial("", half); err != nil || refused == nil {
		t.Errorf("a volume that fills its disk: %v; one that does not: %v", err, refused)
	}
	expectWriters(t, "a volume claims", simulatedKeys.Claim(mustUnit(t, whole)), "ab")
	makeMap(t, "LVM-other", fmt.Sprintf("0 2048 linear %s %d", a, diskSectors-2048))
	if _, err := (sharedBackend{}).serial("", whole); err == nil {
		t.Error("a volume that shares its disk is accepted")
	}
}

func checkMultipathFencing(t *testing.T, a, b string) {
	setState := func(path, state string) {
		testkit.Must(t, os.WriteFile("/sys/block/"+path+"/device/state", []byte(state+"\n"), 0))
	}
	dir, err := blockdev.Of(b)
	testkit.Must(t, err)
	watch, now := &pathWatch{}, time.Now()
	expectUnregistered := func(tenure uint32, want string) {
		t.Helper()
		now = now.Add(retryDelay)
		if got := watch.findUnregistered(dir, simulatedKeys, tenure, now); got != want {
			t.Fatalf("tenure %d: the unregistered path is %q, want %q", tenure, got, want)
		}
	}
	expectWriters(t, "a claims", simulatedKeys.Claim(mustUnit(t, a)), "ab")
	setState("sdc", "offline")
	if simulatedKeys.Take(reserve.Device(b), 1, 2) == nil {
		t.Error("the device mapper now registers a map with a failed path")
	}
	expectWriters(t, "b takes over by one path", simulatedKeys.Take(mustUnit(t, b), 1, 2), "d")
	expectUnregistered(2, "")
	setState("sdc", "running")
	expectUnregistered(2, "/dev/sdc")
	expectWriters(t, "the search has changed nothing", nil, "d")
	expectWriters(t, "b starts another epoch", simulatedKeys.Take(mustUnit(t, b), 2, 3), "cd")
	expectUnregistered(3, "")
	if err := simulatedKeys.Take(mustUnit(t, a), 1, 2); !errors.Is(err, reserve.ErrHeld) {
		t.Errorf("a takes the disk too late: %v", err)
	}
	expectWriters(t, "a has failed", nil, "cd")
	setState("sdd", "offline") // it holds the reservation
	err = simulatedKeys.Leave(mustUnit(t, b), 3)
	setState("sdd", "running")
	expectWriters(t, "b leaves by its other path", err, "abcd")
}

// makeMap creates a device of the device mapper, whose UUID is also its name.
func makeMap(t *testing.T, name, table string) (device string) {
	t.Helper()
	out, err := exec.Command(dmsetup, "create", name, "--uuid", name, "--noudevsync", "--table", table).CombinedOutput()
	if err == nil {
		out, err = exec.Command(dmsetup, "info", "-c", "--noheadings", "-o", "blkdevname", name).CombinedOutput()
	}
	if err != nil {
		t.Fatalf("create %s: %v: %s", name, err, out)
	}
	return "/dev/" + strings.TrimSpace(string(out))
}

func mustUnit(t *testing.T, device string) reserve.Disk {
	t.Helper()
	disk, _, err := unitOf(device)
	testkit.Must(t, err)
	return disk
}

// expectWriters checks the result of a step, and the last letters of the paths that can then write.
func expectWriters(t *testing.T, step string, err error, want string) {
	t.Helper()
	got := ""
	for _, path := range "abcd" {
		if canWrite("/dev/sd" + string(path)) {
			got += string(path)
		}
	}
	if err != nil || got != want {
		t.Fatalf("%s: %v, and %q can write; want %q", step, err, got, want)
	}
}

func canWrite(device string) bool {
	page, err := unix.Mmap(-1, 0, 4096, unix.PROT_READ, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	if err != nil {
		panic(err)
	}
	defer unix.Munmap(page)
	f, err := os.OpenFile(device, os.O_WRONLY|unix.O_DIRECT, 0)
	if err != nil {
		return false
	}
	defer f.Close()
	_, err = f.Write(page)
	return err == nil
}
