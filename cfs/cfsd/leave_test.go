package cfsd

import (
	"testing"
	"time"

	"ssi/cfs/client"
)

func TestLeaveWaitsForProgress(t *testing.T) {
	const journal, never = 1 << 20, time.Hour
	for name, c := range map[string]struct {
		status func(second int) client.Status
		want   time.Duration
	}{
		"slow":        {func(s int) client.Status { return client.Status{Connected: true, Journal: journal - s/60} }, never},
		"stalled":     {func(int) client.Status { return client.Status{Connected: true, Journal: journal} }, stalledTime},
		"flapping":    {func(s int) client.Status { return client.Status{Connected: s%10 == 0, Journal: journal} }, stalledTime},
		"unreachable": {func(int) client.Status { return client.Status{Journal: journal} }, leaveTime},
	} {
		p, waited := progress{journal: journal}, time.Duration(0)
		for waited < never && p.check(time.Time{}.Add(waited), c.status(int(waited.Seconds()))) == nil {
			waited += time.Second
		}
		if waited != c.want {
			t.Errorf("%s server: waited %v, want %v", name, waited, c.want)
		}
	}
}
