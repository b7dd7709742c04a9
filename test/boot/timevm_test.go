package boot_test

import (
	"os"
	"regexp"
	"slices"
	"testing"
	"time"

	"ssi/internal/vmtest"
)

// atRest is how far apart the clocks of two nodes may be.
const atRest = time.Millisecond

// TestTimeOfMachines: the first node's clock starts 3 s ahead of a machine that it boots. Once settled, they differ by
// at most 1 ms for an outside observer. This counts as a benchmark because the observer shares the host and must be
// equally precise.
func TestTimeOfMachines(t *testing.T) {
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: a measurement, which another load of this computer decides; SSI_BENCH=1 runs it")
	}
	m := newMachines(t, 2, 1)
	watch := m.Netns("ic", "watch", "10.55.0.250/24")
	m.Must(m.First, "date -s @$(($(date +%s) + 3))")
	m.Must(m.First, "ssi cluster init --name vm --node 1")
	m.WaitState(m.First, 1, "UP")
	m.WaitNetboot()
	m.WaitOutput(m.First, "ssi cluster -v", "its own clock is the reference, stratum 10")
	m.Must(m.First, "ssi addnode 52:54:00:55:00:02 --node 2")

	second := m.NetbootNode(2)
	second.Start()
	second.Say(`the clock was set by`)
	m.WaitState(m.First, 2, "UP")
	const status = "ssi onnode 2 /sbin/ssi cluster -v"
	m.WaitOutput(m.First, status, "follows 10.55.0.1:123")
	inet := regexp.MustCompile(`(10\.55\.0\.\d+) +\S+ +\S+ +52:54:00:55:00:02`).FindStringSubmatch(m.Must(m.First, "cat /proc/net/arp"))
	if inet == nil {
		t.Fatal("the second node has no address")
	}

	const samples, counted = 16, 9 // the first minute's samples are ignored
	var apart []vmtest.Ahead
	for range samples {
		apart = append(apart, m.Clock(watch, inet[1]).Minus(m.Clock(watch, "10.55.0.1")))
		last := apart[len(apart)-1]
		t.Logf("node 2 is %v ahead, or up to %v more or less", last.Middle(), last.Error())
	}
	t.Log(regexp.MustCompile(`time: .*`).FindAllString(m.Must(m.First, status), -1))
	var offsets, errors []time.Duration
	for _, a := range apart[samples-counted:] {
		offsets, errors = append(offsets, a.Middle().Abs()), append(errors, a.Error())
	}
	slices.Sort(offsets)
	slices.Sort(errors)
	offset, bound := offsets[counted/2], errors[counted/2]
	t.Logf("median of the last %d: %v apart, measured to %v", counted, offset, bound)
	switch {
	case bound > atRest:
		t.Errorf("this computer is too loaded to tell: the clocks are read to %v only", bound)
	case offset > atRest:
		t.Errorf("at rest the clocks are %v apart, want %v at most", offset, atRest)
	}
}
