package stall

import (
	"fmt"
	"testing"
	"time"
)

func TestStallMeter(t *testing.T) {
	const checks = 100
	for _, test := range []struct {
		name    string
		stat    string // %d grows by one every five checks
		probing bool
		longest int // checks without progress
	}{
		{"idle", "1 0 0 0 1 0 0 0 0 %d 0 0 0 0 0 0 0", false, 0},
		{"slow reads", "%d 0 0 0 1 0 0 0 64 0 0 0 0 0 0 0 0", true, 4},
		{"slow writes", "1 0 0 0 %d 0 0 0 64 0 0 0 0 0 0 0 0", true, 4},
		{"slow discards", "1 0 0 0 1 0 0 0 64 0 0 %d 0 0 0 0 0", false, 4},
		{"slow flushes", "1 0 0 0 1 0 0 0 64 0 0 0 0 0 0 %d 0", false, 4},
		{"hung request", "1 0 0 0 1 0 0 0 1 %d 0 0 0 0 0 0 0", false, checks - 1},
		{"hung probe", "1 0 0 0 1 0 0 0 0 %d 0 0 0 0 0 0 0", true, checks - 1},
		{"no statistics", "%d", false, 0},
	} {
		var m meter
		var longest time.Duration
		for i := range checks {
			m.check(parse(fmt.Sprintf(test.stat, i/5)), test.probing)
			longest = max(longest, m.silent)
		}
		if want := time.Duration(test.longest) * interval; longest != want {
			t.Errorf("%s: silent for %v, want %v", test.name, longest, want)
		}
	}
}
