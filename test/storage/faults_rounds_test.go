package storage_test

import (
	"maps"
	"slices"
	"strings"
)

// A faultTally counts the rounds in which programs must not notice the faults: no node was declared dead, and the disk
// was not full.
type faultTally struct {
	strict                  bool // an error in such a round fails the test
	rounds, benign, harmful int
	errors                  int // including deaths
}

// playRound injects faults, repairs them, and counts the errors that they should not have caused.
func (t *faultTally) playRound(c *faultRun, schedule *faultSchedule) {
	before := maps.Clone(c.incarnations)
	c.recorder.takeErrors()
	faults := schedule.injectNext(c)
	c.repair()
	t.rounds++
	if !maps.Equal(before, c.incarnations) || slices.Contains(faults, "full-disk") {
		return
	}
	t.benign++
	errors := c.recorder.takeErrors()
	if len(errors) == 0 {
		return
	}
	t.harmful++
	t.errors += len(errors)
	slices.Sort(errors)
	c.logf("HARM: no node died in %v, but programs failed:\n%s", faults, strings.Join(slices.Compact(errors), "\n"))
	if t.strict {
		c.T.Fail()
	}
}

func (t *faultTally) summarize(c *faultRun) {
	c.T.Logf("%d rounds; %d without a dead node or a full disk, of which %d caused %d errors or deaths",
		t.rounds, t.benign, t.harmful, t.errors)
}
