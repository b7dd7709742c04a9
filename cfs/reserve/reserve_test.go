package reserve_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/cfs/reserve"
	"ssi/cfs/reserve/reservetest"
	"ssi/internal/sys"
	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/netboot/initramfs"
)

const (
	inside = "SSI_TEST_IN_MACHINE"
	keys   = reserve.Keys(0xfedcba98 << 32)
)

func withTarget() vmtest.Inside {
	return vmtest.Inside{Test: "TestSCSI", Modules: []string{"sd_mod", "target_core_mod", "tcm_loop"}, Env: inside}
}

func TestMain(m *testing.M) { withTarget().Main(m) }

// TestMachineSCSI runs TestSCSI in a machine.
func TestMachineSCSI(t *testing.T) {
	withTarget().Run(t, func(binary, tree string, modules []string, image string) error {
		_, err := initramfs.Build(t.Context(), initramfs.Config{Binary: binary, Tree: tree, Modules: modules}, image)
		return err
	})
}

// machine is a disk as one machine has it.
type machine interface {
	reserve.Disk
	writes() bool
}

type simulated struct {
	unit   *reservetest.Unit
	number int
}

func (m simulated) Do(c reserve.Command) error { return m.unit.Do(m.number, c) }
func (m simulated) writes() bool               { return m.unit.Writes(m.number) }

func simulate(u *reservetest.Unit) []machine {
	return []machine{simulated{u, 1}, simulated{u, 2}, simulated{u, 3}}
}

type initiator struct{ reserve.Device }

// Do preempts without aborting. The target carries out the commands of tcm_loop in a work item, which for an abort it
// would wait for: core_tmr_drain_state_list in drivers/target/target_core_tmr.c.
func (m initiator) Do(c reserve.Command) error {
	if c.Op != reserve.Preempt {
		return m.Device.Do(c)
	}
	f, err := os.Open(string(m.Device))
	if err != nil {
		return err
	}
	defer f.Close()
	request, arg := c.Ioctl()
	switch status, err := sys.Ioctl(int(f.Fd()), request-1, arg); { // IOC_PR_PREEMPT
	case status == reserve.StatusConflict:
		return reserve.ErrConflict
	case status != 0 || err != nil:
		return fmt.Errorf("status %#x, %w", status, err)
	}
	return nil
}

func (m initiator) writes() bool {
	page, err := unix.Mmap(-1, 0, 4096, unix.PROT_READ, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	f, failed := os.OpenFile(string(m.Device), os.O_WRONLY|unix.O_DIRECT, 0)
	if err != nil || failed != nil {
		panic(errors.Join(err, failed))
	}
	defer f.Close()
	_, err = f.Write(page)
	return err == nil
}

// tenures has three machines take a disk from each other, and leave it.
func tenures(t *testing.T, m []machine) {
	const a, b, c = 0, 1, 2
	step := func(what string, err, want error, writers string) {
		t.Helper()
		got := ""
		for i := range m {
			if m[i].writes() {
				got += string(rune('a' + i))
			}
		}
		if !errors.Is(err, want) || got != writers {
			t.Fatalf("%s: %v, and %q can write; want %v and %q", what, err, got, want, writers)
		}
	}
	step("a claims", keys.Claim(m[a]), nil, "a")
	step("again", keys.Claim(m[a]), nil, "a")
	step("another cluster claims", reserve.KeysOf("other", "u").Claim(m[c]), reserve.ErrHeld, "a")
	step("also from this machine", reserve.KeysOf("other", "u").Claim(m[a]), reserve.ErrHeld, "a")
	step("b takes over", keys.Take(m[b], 1, 2), nil, "b")
	step("a leaves too late", keys.Leave(m[a], 1), nil, "b")
	step("c takes over, after a tenure that has not begun", keys.Take(m[c], 2, 4), nil, "c")
	step("that begins now", keys.Take(m[a], 2, 3), reserve.ErrHeld, "c")
	step("c starts anew", keys.Take(m[c], 4, 5), nil, "c")
	step("c leaves", keys.Leave(m[c], 5), nil, "abc")
	step("b takes a disk that has forgotten all", keys.Take(m[b], 5, 6), nil, "b")
	step("b leaves", keys.Leave(m[b], 6), nil, "abc")
}

func TestTenures(t *testing.T) { tenures(t, simulate(&reservetest.Unit{})) }

func TestDeviceWithoutReservations(t *testing.T) {
	if err := keys.Claim(reserve.Device("/dev/null")); !errors.Is(err, reserve.ErrUnsupported) {
		t.Error(err)
	}
}

type withoutAbort struct{ reserve.Disk }

func (d withoutAbort) Do(c reserve.Command) error {
	if c.Op == reserve.Preempt {
		return reserve.ErrUnsupported
	}
	return d.Disk.Do(c)
}

func TestDiskWithoutAbort(t *testing.T) {
	u := &reservetest.Unit{}
	if err := keys.Claim(withoutAbort{simulated{u, 1}}); !errors.Is(err, reserve.ErrNoAbort) || u.Registered() != 0 {
		t.Errorf("%v, and %d machines are registered", err, u.Registered())
	}
}

// TestSCSI has three initiators of the kernel's SCSI target fence each other, and compares that with the Unit of the
// other tests.
func TestSCSI(t *testing.T) {
	if os.Getenv(inside) == "" {
		t.Skip("skipped: TestMachineSCSI runs it in a machine")
	}
	unit := &reservetest.Unit{}
	kernel, model := initiators(t, 3), simulate(unit)
	tenures(t, kernel)
	random := rand.New(rand.NewPCG(1, 2))
	own := make([]uint64, len(kernel))
	for i := range 300 {
		n := random.IntN(len(kernel))
		c := reserve.Command{Op: reserve.Op(random.IntN(5)), Key: own[n], Old: own[random.IntN(len(own))]}
		if c.Op == reserve.Register || c.Op == reserve.Replace {
			c.Key = uint64(random.IntN(4)/3^1) * uint64(i+1)
		} else if c.Key == 0 || c.Op == reserve.Preempt && (c.Old == 0 || c.Old == c.Key) {
			continue // no tenure does that
		}
		// To one that has lost its key, this target gives another error than SPC-4 says.
		lost := unit.Key(n+1) != own[n]
		got, want := kernel[n].Do(c), model[n].Do(c)
		if !errors.Is(got, want) && (!lost || got == nil || want == nil) {
			t.Fatalf("command %d, %+v of machine %d: %v, and the model says %v", i, c, n, got, want)
		} else if got == nil {
			own[n] = c.Key
		}
		for k := range kernel {
			if got := kernel[k].writes(); got != model[k].writes() {
				t.Fatalf("after command %d, %+v of machine %d: machine %d writes: %v", i, c, n, k, got)
			}
		}
	}
}

// initiators makes a disk in memory, and a device for each.
func initiators(t *testing.T, n int) (all []machine) {
	const target, unit = "/sys/kernel/config/target", "/sys/kernel/config/target/core/rd_mcp_0/disk"
	write := func(path, text string) { testkit.Must(t, os.WriteFile(path, []byte(text), 0)) }
	testkit.Must(t, errors.Join(unix.Mount("configfs", "/sys/kernel/config", "configfs", 0, ""),
		os.MkdirAll("/var/target/pr", 0o700), os.MkdirAll(unit, 0o700)))
	write(unit+"/control", "rd_pages=256")
	write(unit+"/wwn/vpd_unit_serial", "1")
	write(unit+"/enable", "1")
	for i := range n {
		group := fmt.Sprintf("%s/loopback/naa.500140500000000%d/tpgt_1", target, i)
		testkit.Must(t, os.MkdirAll(group+"/lun/lun_0", 0o700))
		write(group+"/nexus", fmt.Sprintf("naa.500140510000000%d", i))
		testkit.Must(t, os.Symlink(unit, group+"/lun/lun_0/disk"))
		device := filepath.Join("/dev", "sd"+string(rune('a'+i)))
		testkit.Eventually(t, device, func() bool {
			f, err := os.Open(device)
			return err == nil && f.Close() == nil
		})
		all = append(all, initiator{reserve.Device(device)})
	}
	return all
}

// nvme is a disk as Linux drives an NVMe namespace: a command without an old key cannot replace a registration.
type nvme struct{ simulated }

func (d nvme) Do(c reserve.Command) error {
	if own := d.unit.Key(d.number); c.Op == reserve.Replace && (c.Old == 0) != (own == 0) && own != c.Key {
		return reserve.ErrConflict
	}
	return d.simulated.Do(c)
}

func TestTenuresOnNVMe(t *testing.T) {
	u := &reservetest.Unit{}
	tenures(t, []machine{nvme{simulated{u, 1}}, nvme{simulated{u, 2}}, nvme{simulated{u, 3}}})
}
