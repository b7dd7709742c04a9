package drbd

import (
	"bytes"
	"net/netip"
	"os"
	"syscall"
	"testing"

	"github.com/vishvananda/netlink"

	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/netboot/initramfs"
)

func inside() vmtest.Inside {
	return vmtest.Inside{Test: "TestMachine", Modules: []string{"drbd", "brd"}, Env: "SSI_TEST_DRBD"}
}

func TestMain(m *testing.M) { inside().Main(m) }

// TestMachine shows of the kernel what package mirror relies on, with both legs in one machine.
func TestMachine(t *testing.T) {
	if os.Getenv(inside().Env) == "" {
		vmtest.Long(t)
		testkit.Program(t, Setup)
		inside().Run(t, func(binary, tree string, modules []string, image string) error {
			_, err := initramfs.Build(t.Context(), initramfs.Config{Binary: binary, Tree: tree, Modules: modules, Plain: true,
				Programs: []initramfs.Program{{Source: Setup}, {Source: Meta}}}, image)
			return err
		})
		return
	}
	const a, b, size = Device(0), Device(1), 2 << 20
	ctx, must := t.Context(), func(err error) { t.Helper(); testkit.Must(t, err) }
	disk := func(d Device) string { return "/dev/ram" + d.minor() }
	at := func(d Device) netip.AddrPort { return netip.AddrPortFrom(netip.IPv6Loopback(), uint16(288+d)) }
	await := func(d Device, what string, is func(State) bool) {
		t.Helper()
		testkit.Eventually(t, what, func() bool { s, _ := d.State(); return is(s) })
	}
	t.Cleanup(func() {
		if t.Failed() {
			state, _ := os.ReadFile("/proc/drbd")
			messages := make([]byte, 8<<10)
			n, _ := syscall.Klogctl(3, messages) // SYSLOG_ACTION_READ_ALL
			t.Logf("%s\n%s", state, messages[:max(n, 0)])
		}
	})
	join := func() {
		t.Helper()
		must(a.Connect(ctx, at(a), at(b), "secret"))
		must(b.Connect(ctx, at(b), at(a), "secret"))
		await(b, "the target is in sync", State.InSync)
		await(a, "the source has all acknowledgements", func(s State) bool { return s.OutOfSync == 0 })
		must(b.ResendState(ctx))
		await(a, "the source is in sync", State.InSync)
	}
	write := func(d Device, text string) error {
		f, err := os.OpenFile(d.Path(), os.O_WRONLY|os.O_SYNC, 0)
		if err == nil {
			_, err = f.WriteString(text)
			_ = f.Close()
		}
		return err
	}
	suspend := func(d Device) chan error {
		t.Helper()
		must((1 - d).Disconnect(ctx))
		await(d, "the primary is suspended", func(s State) bool { return s.Suspended })
		written := make(chan error, 1)
		go func() { written <- write(d, "alone") }()
		if must(d.Disconnect(ctx)); (1-d).Promote(ctx) == nil || len(written) > 0 {
			t.Fatal("a leg goes on without its peer")
		}
		return written
	}

	must(netlink.LinkSetUp(&netlink.Device{Name: "lo"}))
	must(Prepare())
	for _, d := range []Device{a, b} {
		must(d.Create(ctx, disk(d), 7))
		must(d.Up(ctx, disk(d), size, d == a))
	}
	must(a.PromoteAlone(ctx))
	must(a.Connect(ctx, at(a), at(b), "secret"))
	must(b.Connect(ctx, at(b), at(a), "wrong"))
	await(a, "a wrong secret is refused", func(s State) bool { o, _ := b.State(); return s.Connection == StandAlone || o.Connection == StandAlone })
	must(a.Disconnect(ctx))
	must(b.Disconnect(ctx))
	join()
	must(setup(ctx, []string{"pause-sync", b.minor()}))
	await(b, "an interrupted ResendState is visible", func(s State) bool { return s.ResyncPaused })
	must(b.ResendState(ctx))
	await(b, "the next call completes it", func(s State) bool { return !s.ResyncPaused })

	written := suspend(a)
	must(a.Resume(ctx))
	must(<-written)
	generation, err := a.Generation(ctx)
	must(err)
	must(a.Down(ctx))
	if d, err := Examine(disk(a)); err != nil || !d.Diverged() || d.Generations[0] != generation || d.ID != 7 {
		t.Fatalf("a disk that has gone on alone in generation %d is %+v, %v", generation, d, err)
	}
	must(a.Up(ctx, disk(a), size, true))
	must(a.PromoteAlone(ctx))
	join()

	must(a.Demote(ctx))
	must(b.Promote(ctx))
	written = suspend(b)
	must(a.PromoteAlone(ctx))
	must(write(a, "taken"))
	if must(b.Abort(ctx)); <-written == nil {
		t.Fatal("a primary that was deposed has written")
	}
	must(b.Down(ctx))
	if d, err := Examine(disk(b)); err != nil || d.Diverged() {
		t.Fatalf("its disk is %+v, %v", d, err)
	}
	must(b.Up(ctx, disk(b), size, false))
	join()
	if data, err := os.ReadFile(disk(b)); !bytes.HasPrefix(data, []byte("taken")) {
		t.Errorf("after the resync it has %.5q, %v", data, err)
	}

	must(b.Leave(ctx))
	must(write(a, "after a farewell"))
	must(b.Up(ctx, disk(b), size, true))
	await(b, "a leg that has left knows that it is outdated", func(s State) bool { return s.Disk == Outdated })
}
