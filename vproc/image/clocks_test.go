package image

import (
	"testing"
	"time"
)

// A boot clock keeps its epoch if a short wait prevents it from going back, and otherwise gets one in whole ticks.
func TestChooseOffset(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct{ wanted, least, offset, wait time.Duration }{
		{5000 * ms, 4970 * ms, 5000 * ms, 0},
		{5000 * ms, 5007 * ms, 5000 * ms, 7 * ms},
		{5000 * ms, 5301 * ms, 5310 * ms, 0},
		{-5000 * ms, -4699 * ms, -4690 * ms, 0},
		{-5000 * ms, -4700 * ms, -4700 * ms, 0},
	} {
		if offset, wait := chooseOffset(c.wanted, c.least, smallJump); offset != c.offset || wait != c.wait {
			t.Errorf("%+v: got offset %v and wait %v", c, offset, wait)
		}
	}
}
