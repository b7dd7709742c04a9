package pid1

import (
	"os"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
)

// endCFS returns when the cfs daemon has stored what users wrote, or has failed to. The node is still a member.
func (d *initd) endCFS() {
	r := d.cfs
	if r == nil {
		return
	}
	d.handOver()
	ended := func(bool) bool { return r.pid == 0 }
	r.signal(unix.SIGTERM)
	done := d.awaitStoring(cfsTime, ended)
	// One that has done its work has dropped its plan. Another one had crashed, or was only starting.
	if done && d.store.with(keeper.CFSPlan, func(int) {}) == keeper.Done {
		d.note(r.start(d.o.Exe, d.roleEnv(), time.Now())) // it finds keeper.EndMark
		d.tellForked()
		done = d.awaitStoring(cfsTime, ended)
	}
	if !done {
		d.log.Warn("the daemon did not exit", "op", r.name, "after", cfsTime)
		r.signal(unix.SIGKILL)
	}
	if d.hasAll() && d.store.with(keeper.CFSPlan, func(int) {}) == keeper.Done {
		_ = os.WriteFile(keeper.UnsavedMark, nil, 0o644) // the log has the daemon's failure in any case
	}
}

// awaitStoring is await, but its limit starts again whenever the cfs daemon reports that it is still storing data.
func (d *initd) awaitStoring(limit time.Duration, done func(left bool) bool) bool {
	for left := limit; left > 0; {
		if d.await(left, done) {
			return true
		}
		mark, err := os.Stat(keeper.StoringMark)
		if err != nil {
			break
		}
		left = limit - time.Since(mark.ModTime()).Abs()
	}
	return false
}

// handOver returns when the node role has moved the disks that others can serve, or had the time to.
func (d *initd) handOver() {
	done := func(bool) bool { return d.node.pid == 0 || unix.Access(keeper.HandOverMark, unix.F_OK) != nil }
	if done(false) || !d.hasAll() {
		return
	}
	d.node.signal(keeper.SigHandOver)
	if !d.await(keeper.HandOverTime, done) {
		d.log.Warn("cannot hand over the disks", "op", "shutdown", "after", keeper.HandOverTime)
	}
	_ = os.Remove(keeper.HandOverMark)
}
