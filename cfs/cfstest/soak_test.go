package cfstest_test

import (
	"fmt"
	"math/rand/v2"
	"os"
	"testing"
	"time"

	"ssi/internal/testkit"
)

// TestSoak runs all loads with new seeds, with and without faults, for the time that SSI_TEST_SOAK says. It goes on
// after a failure; -run TestSoak/NAME keeps to some loads, and -seed replays one round of each.
func TestSoak(t *testing.T) {
	text := os.Getenv("SSI_TEST_SOAK")
	if text == "" {
		t.Skip("skipped: SSI_TEST_SOAK is not set: `make test-all AREA=soak` takes ten minutes")
	}
	duration, err := time.ParseDuration(text)
	testkit.Must(t, err)
	const maxFailures = 10
	loads := []struct {
		name string
		load
		steps int
	}{{"differential", differential, 4000}, {"one-file", oneFile, 3000}, {"storm", storm, 1000},
		{"one-directory", oneDirectory, 400}, {"replacement", replacement, 400}, {"counter", sharedCounter, 400},
		{"appenders", appenders, 500}, {"linearizable", linearizable, 1000}, {"in-place", inPlace, 400},
		{"no-zeros", noZeros, 1000}, {"split-appends", splitAppends, 100}, {"beside-mapping", writeBesideMapping, 5000}}
	end, failures := time.Now().Add(duration), 0
	for round := 0; *seedFlag == 0 || round < 2*len(loads); round++ {
		if time.Now().After(end) || failures == maxFailures {
			return
		}
		l, faulty, seed := loads[round/2%len(loads)], round%2 == 1, *seedFlag
		if seed == 0 {
			seed = 1 + rand.Uint64N(1e9)
		}
		name := map[bool]string{false: l.name + "-calm", true: l.name + "-faults"}[faulty]
		if !t.Run(fmt.Sprint(name, "/seed=", seed), func(t *testing.T) {
			if faulty {
				disturbed(t, l.load, seed, stepsOr(l.steps), 15, faults()...)
				return
			}
			fs := []string{"ext4", "ext4", "tmpfs", "xfs", "btrfs"}[seed%5]
			l.load(t, startFor(t, seed, fs), seed, stepsOr(l.steps), undisturbed)
		}) {
			failures++
		}
	}
}
