package pid1

import (
	"fmt"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
	"ssi/internal/proc"
)

// ownExe is the file of this process, also after another one has got its name.
const ownExe = "/proc/self/exe"

// trial is that of a new program (keeper.Client.Try). The way back needs nothing of that program.
type trial struct {
	until   time.Time // zero: none is under way
	late    string    // why it has failed at that time
	roles   []*role   // that are being tried
	verdict string    // for keeper.TrialEnv
}

// try begins one, with the node role.
func (d *initd) try(limit time.Duration) {
	d.setHandover(false)
	d.o.Exe = d.installed
	d.trial = trial{until: time.Now().Add(limit), verdict: keeper.TrialOn, roles: []*role{d.node},
		late: fmt.Sprintf("the node daemon was not ready within %v (--force allows %v)", limit, keeper.TrialTime)}
	d.node.replace(unix.SIGKILL) // on SIGTERM it would leave the cluster
}

// widenTrial is for a node role that serves.
func (d *initd) widenTrial() {
	t := &d.trial
	if len(t.roles) != 1 || d.node.replaced {
		return
	}
	t.until = time.Now().Add(keeper.TrialTime)
	t.late = fmt.Sprintf("its daemons did not answer within %v", keeper.TrialTime)
	for _, r := range d.roles {
		isService := slices.ContainsFunc(d.o.Services, func(s Service) bool { return s.Name == r.name })
		switch {
		case r.pid == 0: // it was failing before
		case slices.Contains([]*role{d.mount, d.spawn, d.rexecd, d.cfs, d.iod}, r):
			t.roles = append(t.roles, r)
			d.replace(r, keeper.SigRetire)
		case isService:
			r.replace(unix.SIGKILL)
		}
	}
}

// replace ends a life of a role so that no process loses by it; that of spawn by a signal.
func (d *initd) replace(r *role, ofSpawn unix.Signal) {
	switch r {
	case d.rexecd, d.iod:
		r.replace(keeper.SigRetire)
	case d.spawn:
		r.replace(ofSpawn)
	default:
		r.replace(unix.SIGKILL)
	}
}

// judge fails the trial if one of its roles is not running, or the time is over.
func (d *initd) judge(now time.Time) {
	t := d.trial
	if t.until.IsZero() {
		return
	}
	why := t.late
	if i := slices.IndexFunc(t.roles, func(r *role) bool { return r.pid == 0 && !r.due.IsZero() }); i >= 0 {
		why = fmt.Sprintf("its %s daemon exited: %s", t.roles[i].name, proc.Describe(t.roles[i].status))
	} else if now.Before(t.until) {
		return
	}
	d.goBack(why)
}

// goBack has the roles run the program of this process again.
func (d *initd) goBack(why string) {
	d.log.Error("the new binary failed; rolling back", "op", "upgrade", "err", why)
	for _, r := range d.trial.roles {
		d.replace(r, unix.SIGKILL)
	}
	d.o.Exe, d.trial, d.reexecDue = ownExe, trial{verdict: why}, false
	d.setHandover(true)
}

// setHandover calls keeper.SetHandover if this process runs the daemons that retire.
func (d *initd) setHandover(certain bool) {
	if d.rexecd != nil {
		d.note(keeper.SetHandover(keeper.RunDir, certain))
	}
}

// roleEnv is what all roles are told of that.
func (d *initd) roleEnv() []string {
	return []string{keeper.ExeEnv + "=" + d.installed, keeper.TrialEnv + "=" + d.trial.verdict}
}
