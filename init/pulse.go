package pid1

import (
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// addPulsing has a role run that serves file systems, if it does not yet.
func (d *initd) addPulsing(at **role, name string, args []string) {
	if *at != nil || args == nil {
		return
	}
	r := &role{name: name, args: args, oomScore: -1000, prepare: d.withPulse}
	*at, d.roles = r, append(d.roles, r)
}

// withPulse gives a role a link, and the pipe of keeper.Pulse.
func (d *initd) withPulse(r *role) ([]*os.File, []string, error) {
	ours, theirs, err := os.Pipe()
	if err != nil {
		return nil, nil, fmt.Errorf("pulse: %w", err)
	}
	files, env, err := d.withLink(keepsFiles)(r)
	if err != nil {
		_, _ = ours.Close(), theirs.Close()
		return nil, nil, err
	}
	d.watchPulse(r, ours)
	return append(files, theirs), env, nil
}

func (d *initd) watchPulse(r *role, ours *os.File) {
	pulse := make(chan struct{})
	r.pulsePipe, r.pulse = ours, pulse
	go func() {
		_, _ = ours.Read(make([]byte, 1)) // nothing is ever written
		close(pulse)
		select {
		case d.stopped <- struct{}{}:
		default:
		}
	}()
}

// lookAtPulse takes such a role for ended when its pulse has stopped. One of its threads may sleep in the kernel
// until the next life answers for the file system, and before that wait(2) says nothing.
func (d *initd) lookAtPulse(r *role) {
	if r == nil {
		return
	}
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
	if d.ending == 0 && r.delay > 0 {
		d.log.Warn("daemon exited", "op", r.name, "pid", pid, "again_in", r.delay)
	}
}
