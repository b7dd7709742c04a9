package storage_test

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"ssi/internal/id"
)

// A faultTally counts the errors and deaths that the faults of their round do not excuse.
type faultTally struct {
	strict bool // such an error fails the test
	rounds int
	benign int // rounds without a dead node or a full disk
	spared int // other rounds in which some worker had no excuse
	errors int
}

// roundLosses is what a round has taken from the workers.
type roundLosses struct {
	dead     []id.Node // declared dead or restarted
	diskFull bool
}

// excuses reports whether a worker depends on something that was lost.
func (l roundLosses) excuses(w nodeWorker) bool {
	switch workload := workloadOf(w.name); {
	case strings.HasPrefix(workload, "private-"):
		return slices.Contains(l.dead, w.node) || slices.Contains(l.dead, 1)
	case workload == "shm", workload == "migrate", workload == "onnode":
		return len(l.dead) > 0
	}
	return len(l.dead) > 0 || l.diskFull
}

// playRound injects faults, repairs them, and counts the errors that they should not have caused.
func (t *faultTally) playRound(c *faultRun, schedule *faultSchedule) {
	before := maps.Clone(c.incarnations)
	c.recorder.takeErrors()
	faults := schedule.injectNext(c)
	c.repair()
	lost := roundLosses{diskFull: slices.Contains(faults, "full-disk")}
	for n, incarnation := range c.incarnations {
		if incarnation != before[n] {
			lost.dead = append(lost.dead, n)
		}
	}
	if t.rounds++; len(lost.dead) == 0 && !lost.diskFull {
		t.benign++
	} else if !slices.Contains(lost.dead, 1) {
		t.spared++
	}
	var errors []string
	for _, e := range c.recorder.takeErrors() {
		if !lost.excuses(e.nodeWorker) {
			errors = append(errors, e.String())
		}
	}
	if len(errors) == 0 {
		return
	}
	t.errors += len(errors)
	slices.Sort(errors)
	c.logf("HARM: after %v with the dead nodes %v, independent programs failed:\n%s", faults, lost.dead,
		strings.Join(slices.Compact(errors), "\n"))
	if t.strict {
		c.T.Fail()
	}
}

func (t *faultTally) summarize(c *faultRun) {
	c.T.Logf("%d rounds: %d excused no program and %d excused only some; %d errors or deaths had no excuse",
		t.rounds, t.benign, t.spared, t.errors)
}

// TestExcuses checks which errors TestFaults permits.
func TestExcuses(t *testing.T) {
	for _, test := range []struct {
		lost   roundLosses
		worker string // on node 2
		want   bool
	}{
		{roundLosses{}, "lmdb/write", false},
		{roundLosses{dead: []id.Node{3}}, "lmdb/write", true},
		{roundLosses{diskFull: true}, "lmdb/write", true},
		{roundLosses{diskFull: true}, "migrate/move", false},
		{roundLosses{dead: []id.Node{3}, diskFull: true}, "private-counter/write", false},
		{roundLosses{dead: []id.Node{2}}, "private-counter/write", true},
		{roundLosses{dead: []id.Node{1}}, "private-onnode/echo", true},
	} {
		if got := test.lost.excuses(nodeWorker{2, test.worker}); got != test.want {
			t.Errorf("%+v excuses %s: %v", test.lost, test.worker, got)
		}
	}
}
