package monitor

import (
	"testing"
	"time"
)

func TestClockOffsetIgnoresDelays(t *testing.T) {
	// The call lasts from second 100 to second 103.
	for _, c := range []struct{ began, ended, want int64 }{{100, 100, 0}, {103, 103, 0}, {101, 104, 1}, {95, 98, -5}} {
		got := Checkup{Began: c.began * 1e9, Ended: c.ended * 1e9}.clockOffset(time.Unix(100, 0), time.Unix(103, 0))
		if got != time.Duration(c.want)*time.Second {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}
