package pid1

import (
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
)

// addCFS has the role cfs run, if it does not yet.
func (d *initd) addCFS() {
	if d.cfs == nil && d.o.CFS != nil {
		d.cfs = &role{name: "cfs", args: d.o.CFS, oomScore: -1000, prepare: d.prepareCFS}
		d.roles = append(d.roles, d.cfs)
	}
}

// prepareCFS gives the role a link, and the pipe of keeper.Pulse.
func (d *initd) prepareCFS() ([]*os.File, []string, func(), error) {
	ours, theirs, err := os.Pipe()
	if err != nil {
		return nil, nil, nil, fmt.Errorf("pulse: %w", err)
	}
	files, env, end, err := d.withLink(keepsFiles)()
	if err != nil {
		_, _ = ours.Close(), theirs.Close()
		return nil, nil, nil, err
	}
	pulse := make(chan struct{})
	d.cfs.pulse = pulse
	go func() {
		_, _ = ours.Read(make([]byte, 1)) // nothing is ever written
		close(pulse)
		select {
		case d.stopped <- struct{}{}:
		default:
		}
	}()
	return append(files, theirs), env, func() {
		_ = ours.Close()
		<-pulse
		end()
	}, nil
}

// lookAtPulse takes the role cfs for ended when its pulse has stopped. One of its threads may sleep in the kernel
// until the next life answers for the file system, and before that wait(2) says nothing.
func (d *initd) lookAtPulse() {
	r := d.cfs
	select {
	case <-r.pulse:
	default: // that was of an earlier life
		return
	}
	if r.pid == 0 {
		return
	}
	pid := r.pid
	r.abandon(unix.WaitStatus(unix.SIGKILL))
	if d.ending == 0 {
		d.log.Warn("role ended", "op", r.name, "pid", pid, "again_in", r.delay)
	}
}

// endCFS returns when the role cfs has had stored what users wrote, or had the time to. The node is still a member.
func (d *initd) endCFS() {
	r := d.cfs
	if r == nil {
		return
	}
	ended := func(bool) bool { return r.pid == 0 }
	r.signal(unix.SIGTERM)
	done := d.await(cfsTime, ended)
	// One that has done its work has dropped its plan. Another one had crashed, or was only starting.
	if done && d.store.with(keeper.CFSPlan, func(int) {}) == keeper.Done {
		d.note(r.start(d.o.Exe, time.Now())) // it finds keeper.EndMark
		d.tellForked()
		done = d.await(cfsTime, ended)
	}
	if !done {
		d.log.Warn("the role did not end", "op", r.name, "after", cfsTime)
		r.signal(unix.SIGKILL)
	}
}
