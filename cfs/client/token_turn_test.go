package client

import (
	"testing"
	"testing/synctest"
	"time"

	"ssi/cfs/token"
)

// Only a node that keeps changing a directory asks for more than it needs, and keeps it, for a limited time.
func TestTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &inode{dir: &directory{}}
		regain := func(modified bool, after time.Duration) (token.Mode, time.Duration) {
			n.dir.modified = modified
			n.dir.endTurn()
			<-time.After(after) // advances the fake clock
			mode := n.modeToAcquire(token.Read)
			n.dir.beginTurn()
			return mode, n.dir.turnLeft()
		}
		if mode, left := regain(false, 0); mode != token.Read || left > 0 {
			t.Errorf("after reading: %v for %v", mode, left)
		}
		if mode, left := regain(true, contentionTime); mode != token.Read || left > 0 {
			t.Errorf("long after a change: %v for %v", mode, left)
		}
		if mode, left := regain(true, time.Millisecond); mode != token.Write || left != turnGap {
			t.Errorf("soon after a change: %v for %v", mode, left)
		}
		began := time.Now()
		for ; n.dir.turnLeft() > 0 && time.Since(began) < time.Second; n.dir.extendTurn() {
			<-time.After(turnGap / 2)
		}
		if took := time.Since(began); took != turnTime {
			t.Errorf("a busy turn lasts %v", took)
		}
	})
}
