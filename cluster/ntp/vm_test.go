package ntp

import (
	"bytes"
	"fmt"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
)

// The kernel's clock does what Clock says: in a machine of its own, which runs
// this test as its init.
func TestKernelClockInVM(t *testing.T) {
	testkit.Long(t, "it boots machines")
	n := vmtest.New(t, 1)
	k := vmtest.CloudKernel(t)
	init := filepath.Join(t.TempDir(), "init")
	build := exec.CommandContext(t.Context(), "go", "test", "-c", "-o", init, ".")
	build.Env = append(os.Environ(), "CGO_ENABLED=0") // it has no libraries there
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build the test: %v\n%s", err, out)
	}
	program, err := os.ReadFile(init)
	testkit.Must(t, err)
	initrd := filepath.Join(t.TempDir(), "initrd")
	testkit.Must(t, os.WriteFile(initrd, cpio("init", program), 0o600))
	m := n.Machine(vm.Spec{
		Name: "clock", Kernel: k.ELF, Initrd: initrd,
		// A kernel forgets a slew when it changes its clock source (change_clocksource in kernel/time/timekeeping.c),
		// as it does when it has calibrated the TSC, a second after it has booted, or stops trusting it.
		Append: "console=ttyS0 panic=-1 quiet loglevel=4 clocksource=acpi_pm rdinit=/init -- " +
			"-test.run=^TestKernelClock$ -test.v",
	})
	m.Start()
	if got := m.Say(`--- (PASS|FAIL|SKIP): TestKernelClock `)[1]; got != "PASS" {
		t.Errorf("in the machine: %s", got)
	}
}

// cpio is an archive of one program (newc, Documentation/driver-api/early-userspace/buffer-format.rst).
func cpio(name string, content []byte) []byte {
	var b bytes.Buffer
	pad := func() { b.Write(make([]byte, -b.Len()&3)) }
	file := func(name string, mode, size int, content []byte) {
		fmt.Fprintf(&b, "070701%08X%08X%08X%08X%08X%08X%08X%08X%08X%08X%08X%08X%08X", 1, mode, 0, 0, 1, 0, size, 0, 0, 0, 0, len(name)+1, 0)
		b.WriteString(name + "\x00")
		pad()
		b.Write(content)
		pad()
	}
	file(name, 0o100755, len(content), content)
	file("TRAILER!!!", 0, 0, nil)
	return b.Bytes()
}

// TestKernelClock moves the clock of the machine, so it runs only as process 1 of
// one that was made for it.
func TestKernelClock(t *testing.T) {
	if os.Getpid() != 1 {
		t.Skip("it changes the clock of the machine: TestKernelClockInVM runs it")
	}
	clock := SystemClock()
	// ahead is by how much the clock is ahead of the one that nobody adjusts.
	ahead := func() time.Duration {
		// The machine may lose its processor between two readings: the closest ones count.
		var by int64
		closest := int64(math.MaxInt64)
		for range 100 {
			var before, wall, after unix.Timespec
			testkit.Must(t, unix.ClockGettime(unix.CLOCK_MONOTONIC_RAW, &before))
			testkit.Must(t, unix.ClockGettime(unix.CLOCK_REALTIME, &wall))
			testkit.Must(t, unix.ClockGettime(unix.CLOCK_MONOTONIC_RAW, &after))
			if gap := after.Nano() - before.Nano(); gap < closest {
				closest, by = gap, wall.Nano()-before.Nano()
			}
		}
		return time.Duration(by)
	}
	// wait lets d of unadjusted time pass.
	wait := func(d time.Duration) {
		for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		}
	}
	near := func(what string, got, want, by time.Duration) {
		t.Helper()
		if (got - want).Abs() > by {
			t.Errorf("%s: %v, want %v", what, got, want)
		} else {
			t.Logf("%s: %v", what, got)
		}
	}
	testkit.Must(t, clock.Adjust(0, 0))
	for _, step := range []time.Duration{time.Hour, -90*time.Minute - 300*time.Millisecond, 1, -1500 * time.Millisecond} {
		before := ahead()
		testkit.Must(t, clock.Step(step))
		near(fmt.Sprintf("step by %v", step), ahead()-before, step, 20*time.Millisecond)
	}
	for _, slew := range []time.Duration{time.Millisecond, -time.Millisecond} {
		before := ahead()
		testkit.Must(t, clock.Adjust(0, slew))
		wait(5 * time.Second)
		near(fmt.Sprintf("slew by %v", slew), ahead()-before, slew, 300*time.Microsecond)
	}
	for _, ppm := range []float64{400, -400, 0} {
		testkit.Must(t, clock.Adjust(ppm, 0))
		before, began := ahead(), time.Now()
		wait(5 * time.Second)
		got, took := ahead()-before, time.Since(began)
		near(fmt.Sprintf("%v ppm for %v", ppm, took), got, time.Duration(ppm*1e-6*float64(took)), 500*time.Microsecond)
	}
	testkit.Must(t, clock.Adjust(0, 0))
	if err := clock.Adjust(MaxFrequency*2, 0); err == nil {
		t.Log("the kernel clamps a frequency beyond its limit")
	}
	var state unix.Timex
	if _, err := unix.Adjtimex(&state); err != nil || state.Status&unix.STA_UNSYNC != 0 {
		t.Errorf("the kernel calls the clock unsynchronised (status %#x, %v)", state.Status, err)
	}
}
