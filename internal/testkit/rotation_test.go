package testkit_test

import (
	"strconv"
	"testing"

	"ssi/internal/testkit"
)

// rotating is a test that records whether it was skipped.
type rotating struct {
	testing.TB
	name    string
	skipped bool
}

func (r *rotating) Name() string         { return r.name }
func (r *rotating) Skipf(string, ...any) { r.skipped = true }

// A test runs in one of five consecutive turns, and always if no turn is set.
func TestRotate(t *testing.T) {
	runs := func(name, turn string) bool {
		t.Setenv("SSI_TEST_TURN", turn)
		r := rotating{TB: t, name: name}
		testkit.Rotate(&r)
		return !r.skipped
	}
	for _, name := range []string{"TestOutage", "TestServices", "TestSysV"} {
		count := 0
		for turn := 1003; turn < 1008; turn++ {
			if runs(name, strconv.Itoa(turn)) {
				count++
			}
		}
		if always := runs(name, ""); count != 1 || !always {
			t.Errorf("%s runs in %d of five turns; without a turn: %v", name, count, always)
		}
	}
}
