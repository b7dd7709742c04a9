package storage

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"ssi/cfs/cfsd"
	"ssi/cfs/drbd"
	"ssi/cfs/mirror"
	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/netboot/initramfs"
)

func insideDurable() vmtest.Inside {
	return vmtest.Inside{Test: "TestMachineDurableLegs", Env: "SSI_TEST_DURABLE_LEGS",
		Modules: []string{"drbd", "loop", "ext4", "dm_delay", "dm_zero"}}
}

// mappedLeg is a leg on a device-mapper disk of 272 MiB, of which only the ends store data.
type mappedLeg struct {
	localLeg
	t          *testing.T
	leg        *mirror.Leg
	name, loop string
}

func output(t *testing.T, input, program string, args ...string) string {
	t.Helper()
	cmd := exec.Command(program, args...)
	cmd.Stdin = strings.NewReader(input)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v: %s", cmd, err, out)
	}
	return strings.TrimSpace(string(out))
}

// load gives the disk a table in which the file system's blocks have the given target.
func (l mappedLeg) load(target string) {
	l.t.Helper()
	table := fmt.Sprintf("0 24576 %s\n24576 524288 zero\n548864 8192 linear %s 24576\n", target, l.loop)
	output(l.t, table, dmsetup, "load", l.name)
	output(l.t, "", dmsetup, "resume", "--noudevsync", l.name)
}

func (l mappedLeg) repair() { l.load("linear " + l.loop + " 0") }

// flushes returns the number of flushes that the disk has completed (Documentation/block/stat.rst).
func (l mappedLeg) flushes() string {
	stat, err := os.ReadFile("/sys/block/" + strings.TrimPrefix(l.loop, "/dev/") + "/stat")
	testkit.Must(l.t, err)
	return strings.Fields(string(stat))[15]
}

// TestMachineDurableLegs checks with the real DRBD what a server waits for before it acknowledges a flush, and that a
// busy mirror is resynchronized.
func TestMachineDurableLegs(t *testing.T) {
	const mkfs, losetup = "/sbin/mke2fs", "/sbin/losetup"
	if os.Getenv(insideDurable().Env) == "" {
		vmtest.Long(t)
		testkit.Program(t, drbd.Setup)
		insideDurable().Run(t, func(binary, tree string, modules []string, image string) error {
			config := initramfs.Config{Binary: binary, Tree: tree, Modules: modules, Plain: true}
			for _, program := range []string{drbd.Setup, drbd.Meta, mkfs, losetup, dmsetup} {
				config.Programs = append(config.Programs, initramfs.Program{Source: program})
			}
			_, err := initramfs.Build(t.Context(), config, image)
			return err
		})
		return
	}
	logDRBDOnFailure(t)
	testkit.Must(t, errors.Join(drbd.Prepare(), os.MkdirAll(keeper.RunDir, 0o755), os.Mkdir("/mnt", 0o700),
		netlink.LinkSetUp(&netlink.Device{Name: "lo"})))
	table := api.Storage{Dir: "/d", Servers: []id.Node{1, 2}, Devices: []string{"/dev/dm-0", "/dev/dm-1"}}
	set, mu, record := &mirrorSet{}, &sync.Mutex{}, &mirror.Record{Mirror: mirror.First(table, firstMinor), Table: table}
	var legs [2]mappedLeg
	for i, n := range table.Servers {
		l := mappedLeg{localLeg: localLeg{legMachine{set, firstMinor + drbd.Device(i)}, n, mu, record}, t: t, name: "leg" + n.String()}
		testkit.Must(t, errors.Join(os.WriteFile("/dev/"+l.name, nil, 0o600), os.Truncate("/dev/"+l.name, 16<<20)))
		l.leg, l.loop = mirror.New(n, l.localLeg), output(t, "", losetup, "-f", "--show", "/dev/"+l.name)
		output(t, "", dmsetup, "create", "--notable", "--noudevsync", l.name)
		l.repair()
		legs[i] = l
	}
	a, b := legs[0], legs[1]
	stepUntil := func(what string, done func() bool) {
		t.Helper()
		testkit.Eventually(t, what, func() bool {
			_, _ = a.leg.Step(t.Context()), b.leg.Step(t.Context()) // a failed disk is an error
			return done()
		})
	}
	inSync := func() bool { return record.Health() == "in sync" }
	stepUntil("node 1 is the primary", func() bool { return record.Generation != 0 })
	record.Served = true // so node 2 does not take over
	output(t, "", mkfs, "-qt", "ext4", "-b4096", "-Enodiscard", a.Path(), "12M")
	testkit.Must(t, unix.Mount(a.Path(), "/mnt", "ext4", 0, ""))
	dir, err := unix.Open("/mnt", unix.O_DIRECTORY, 0)
	testkit.Must(t, err)
	file, err := os.Create("/mnt/file")
	testkit.Must(t, err)
	overwrite := func() error {
		_, err := file.WriteAt(make([]byte, 4096), 0)
		return errors.Join(err, unix.Fdatasync(int(file.Fd())))
	}

	// At the kernel's default rate, or at 1 MiB/s, this takes longer than testkit.Patience.
	start, writes := time.Now(), 0
	var stop atomic.Bool
	var writer sync.WaitGroup
	writer.Go(func() {
		for ; !stop.Load() && err == nil; writes++ {
			err = overwrite()
		}
	})
	stepUntil("the resync ends under load", inSync)
	stop.Store(true)
	writer.Wait()
	testkit.Must(t, err)
	fmt.Printf("resync of %d MiB in %v beside %d synchronous writes\n", record.Size>>20, time.Since(start), writes)

	var barrier drbd.Barrier
	testkit.Must(t, errors.Join(barrier.Wait(dir), unix.Syncfs(dir)))
	b.load(fmt.Sprintf("delay %s 0 0 %[1]s 0 0 %[1]s 0 2000", b.loop)) // delays only flushes
	before := b.flushes()
	testkit.Must(t, overwrite())
	fmt.Println("fdatasync alone has waited for the peer's flush:", b.flushes() != before)
	if testkit.Must(t, barrier.Wait(dir)); b.flushes() == before {
		t.Error("the barrier has not waited for the peer's flush")
	}
	b.repair()

	for _, failing := range []mappedLeg{b, a} {
		replicated := func() bool { return cfsd.AwaitReplicated(testkit.Canceled(), a.Device) == nil }
		if !replicated() {
			t.Fatal("a mirror in sync does not acknowledge writes")
		}
		failing.load("error")
		if testkit.Must(t, errors.Join(overwrite(), barrier.Wait(dir))); replicated() {
			t.Fatalf("a write is acknowledged before the failure of %s is recorded", failing.name)
		}
		stepUntil("the write is acknowledged", replicated)
		if record.Outdated != failing.self {
			t.Fatalf("the record after the failure of %s: %+v", failing.name, record)
		}
		if failing.self == b.self {
			b.repair()
			stepUntil("the repaired disk is in sync", inSync)
		}
	}
}
