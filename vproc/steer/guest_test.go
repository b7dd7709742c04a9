package steer

import (
	"net"
	"testing"
	"time"
)

// A socket that has left is reported until an owner that was hung or unreachable has had time to learn that.
func TestReleaseOutlastsSilentOwner(t *testing.T) {
	now := time.Now()
	g := &guest{tunnel: &tunnel{conn: &net.UnixConn{}}, marks: map[flow]*mark{{}: {left: now}}, answered: now}
	const silence = time.Minute
	for elapsed := reportTime; elapsed < 2*silence; elapsed += reportTime {
		if elapsed > silence {
			g.answered = now.Add(elapsed)
		}
		got, want := len(g.released(now.Add(elapsed))) == 1, elapsed <= silence+leftTime+reportTime
		if got != want {
			t.Fatalf("after %v the release is reported: %v, want %v", elapsed, got, want)
		}
	}
}
