package storage

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"ssi/cfs/drbd"
	"ssi/cfs/internal/stall"
	"ssi/cfs/mirror"
	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/retry"
	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/netboot/initramfs"
)

func inside() vmtest.Inside {
	return vmtest.Inside{Test: "TestMachineHungLeg", Modules: []string{"drbd", "loop", "ext4"}, Env: "SSI_TEST_LEGS"}
}

func TestMain(m *testing.M) { inside().Main(m, insideMultipath(), insideDurable()) }

// localLeg is a legMachine without a cluster or a cfs daemon. Both legs are in one kernel.
type localLeg struct {
	legMachine
	self   id.Node
	mu     *sync.Mutex
	record *mirror.Record
}

func (localLeg) Alive(id.Node) bool                           { return true }
func (localLeg) Mute(context.Context) error                   { return nil }
func (localLeg) Examine(disk string) (drbd.Disk, error)       { return drbd.Examine(disk) }
func (l localLeg) Depose(ctx context.Context, _ string) error { return l.abort(ctx) }

func (l localLeg) Read() (mirror.Record, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return *l.record, nil
}

func (l localLeg) Write(_ context.Context, r mirror.Record) (uint64, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if r.Revision != l.record.Revision {
		return 0, errors.New("a conflict")
	}
	r.Revision++
	*l.record = r
	return r.Revision, nil
}

func (l localLeg) Connect(ctx context.Context, peer id.Node) error {
	at := func(n id.Node) netip.AddrPort { return netip.AddrPortFrom(netip.IPv6Loopback(), firstPort+uint16(n)) }
	return l.Device.Connect(ctx, at(l.self), at(peer), "secret")
}

// start runs the leg and watches its disk until the test ends.
func (l localLeg) start(t *testing.T) {
	ctx, leg := t.Context(), mirror.New(l.self, l)
	go func() { // not awaited, because it may be blocked if the test fails
		for range retry.Until(ctx, legPollInterval, legPollInterval) {
			if err := leg.Step(ctx); err != nil && !errors.Is(err, mirror.ErrStalled) {
				fmt.Println("leg", l.self, err)
			}
		}
	}()
	go stall.Watch(ctx, ctx.Done(), func() stall.Sample { return l.sample(l.Backing()) }, func(silent time.Duration) {
		if l.set.legs[l.Device-firstMinor].stalled.Store(silent >= stall.Threshold); l.Stalled() {
			_ = mirror.Abandon(ctx, l.self, l) // the next check retries
		}
	})
}

func logDRBDOnFailure(t *testing.T) {
	t.Cleanup(func() {
		if t.Failed() {
			state, _ := os.ReadFile("/proc/drbd")
			messages := make([]byte, 4<<10)
			n, _ := unix.Klogctl(unix.SYSLOG_ACTION_READ_ALL, messages)
			t.Logf("%s\n%s", messages[:max(n, 0)], state)
		}
	})
}

// TestMachineHungLeg: with the real DRBD, the other leg continues while the disk of the primary or the secondary
// hangs. That disk is a loop device whose image is on a frozen file system, so its requests succeed late.
func TestMachineHungLeg(t *testing.T) {
	const mkfs, losetup, freeze = "/sbin/mke2fs", "/sbin/losetup", "/sbin/fsfreeze"
	if os.Getenv(inside().Env) == "" {
		vmtest.Long(t)
		testkit.Program(t, drbd.Setup)
		inside().Run(t, func(binary, tree string, modules []string, image string) error {
			config := initramfs.Config{Binary: binary, Tree: tree, Modules: modules, Plain: true}
			for _, program := range []string{drbd.Setup, drbd.Meta, mkfs, losetup, freeze} {
				config.Programs = append(config.Programs, initramfs.Program{Source: program})
			}
			_, err := initramfs.Build(t.Context(), config, image)
			return err
		})
		return
	}
	logDRBDOnFailure(t)
	run := func(program string, args ...string) string { t.Helper(); return output(t, "", program, args...) }
	loop := func(image string, size int64) string {
		testkit.Must(t, errors.Join(os.WriteFile(image, nil, 0o600), os.Truncate(image, size)))
		return run(losetup, "-f", "--show", image)
	}
	testkit.Must(t, netlink.LinkSetUp(&netlink.Device{Name: "lo"}))
	outer := loop("/dev/outer", 24<<20)
	run(mkfs, "-qt", "ext4", outer)
	testkit.Must(t, errors.Join(drbd.Prepare(), os.MkdirAll(keeper.RunDir, 0o755), os.Mkdir("/images", 0o700),
		unix.Mount(outer, "/images", "ext4", 0, "")))
	table := api.Storage{Dir: "/d", Servers: []id.Node{1, 2}, Devices: []string{loop("/images/a", 10<<20), loop("/dev/b", 10<<20)}}
	set, mu, record := &mirrorSet{}, &sync.Mutex{}, &mirror.Record{Mirror: mirror.First(table, firstMinor), Table: table}
	a := localLeg{legMachine{set, firstMinor}, 1, mu, record}
	b := localLeg{legMachine{set, firstMinor + 1}, 2, mu, record}
	a.start(t)
	b.start(t)
	await := func(primary localLeg, health string) {
		t.Helper()
		testkit.Eventually(t, health, func() bool {
			r, _ := primary.Read()
			s, _ := primary.State()
			return r.Primary == primary.self && s.Primary && !s.Suspended && r.Health() == health
		})
		t.Logf("node %d is the primary: %s", primary.self, health)
	}
	write := func(l localLeg, block int64) chan error {
		done := make(chan error, 1)
		go func() {
			f, err := os.OpenFile(l.Path(), os.O_WRONLY|os.O_SYNC, 0)
			if err == nil {
				_, err = f.WriteAt(bytes.Repeat([]byte{1}, 4096), block*4096)
				_ = f.Close()
			}
			done <- err
		}()
		return done
	}
	const failed = "the disk of node 1 cannot be used"
	await(a, "in sync")
	testkit.Must(t, <-write(a, 0))

	run(freeze, "-f", "/images")
	pending := write(a, 9)
	await(b, failed)
	testkit.Must(t, <-write(b, 1))
	if err := a.abort(t.Context()); len(pending) > 0 || !errors.Is(err, mirror.ErrStalled) {
		t.Fatalf("the hung request has ended; abort returned %v", err)
	}
	run(freeze, "-u", "/images")
	await(b, "in sync")

	run(freeze, "-f", "/images")
	pending = write(b, 2)
	await(b, failed)
	testkit.Must(t, errors.Join(<-pending, <-write(b, 3)))
	run(freeze, "-u", "/images")
	await(b, "in sync")

	first, errA := os.ReadFile("/images/a")
	second, errB := os.ReadFile("/dev/b")
	testkit.Must(t, errors.Join(errA, errB))
	if !bytes.Equal(first[:8<<20], second[:8<<20]) || !bytes.HasPrefix(first, bytes.Repeat([]byte{1}, 4*4096)) {
		t.Error("the legs differ, or lack an acknowledged write")
	}
}
