package pid1

import (
	"os"
	"strings"
	"testing"
	"time"
)

func TestProgress(t *testing.T) {
	for name, c := range map[string]struct {
		first, more uint64 // heartbeats before the first check, and between checks
		states      string
		cpu         time.Duration // between checks
		hung        bool
	}{
		"healthy":             {1, 1, "SS", 0, false},
		"older version":       {0, 0, "SS", 0, false},
		"deadlock":            {1, 0, "SS", 0, true},
		"endless loop":        {1, 0, "SR", 2 * spinTime, true},
		"busy CPU":            {1, 0, "SR", time.Millisecond, false},
		"slow disk":           {1, 0, "SD", 0, false},
		"stopped during sync": {1, 0, "TD", 0, true},
	} {
		var p progress
		for i := range missesToAbort + 1 {
			p.check(c.first+uint64(i)*c.more, func() activity { return activity{c.states, time.Duration(i) * c.cpu} })
		}
		if c.hung && p.misses != missesToAbort || !c.hung && p.misses != 0 {
			t.Errorf("%s: %d misses", name, p.misses)
		}
	}
}

func TestActivityOf(t *testing.T) {
	if a := activityOf(os.Getpid()); len(a.states) < 2 || strings.Trim(a.states, "RSD") != "" || a.cpu <= 0 {
		t.Errorf("this process has %+v", a)
	}
}
