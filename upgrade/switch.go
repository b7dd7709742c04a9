package upgrade

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"ssi/cluster"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/keeper"
	"ssi/internal/retry"
	"ssi/internal/whole"
)

const (
	stepTime = 20 * time.Second
	// probation is how long new roles have to last before PID 1 follows them.
	probation  = 2 * time.Second
	recordFile = keeper.RunDir + "/upgrade.json"
)

// record is how far a switch is. Daemons of both versions read it.
type record struct {
	Step   string `json:"step,omitempty"` // none: it is over
	SHA256 string `json:"sha256"`         // of the new program
	Error  string `json:"error,omitempty"`
}

// The steps.
const (
	stepForth   = "forth"   // the new program is installed and tried
	stepBack    = "back"    // the same for the former one
	stepRestart = "restart" // only the node daemon restarts, and nothing is installed
)

func readRecord() (r record) {
	b, _ := os.ReadFile(recordFile) // there was no switch
	_ = json.Unmarshal(b, &r)
	return r
}

func (r record) write() error {
	b, _ := json.Marshal(r) // plain data
	return whole.Write(recordFile, 0o644, b)
}

// Happened reports whether this node has switched since its start, or is about to.
func Happened() bool { return readRecord().SHA256 != "" }

// begin serves api.MethodUpgradeSwitch.
func (a *Agent) begin(_ context.Context, p api.UpgradeParams) (none struct{}, err error) {
	if err := a.occupy(); err != nil {
		return none, err
	}
	defer a.busy.Unlock()
	if p.SHA256 == "" || a.sums.of(a.stagedPath()) != p.SHA256 {
		return none, errno.New(errno.Stale, "", 0, "another upgrade has sent the node a different binary")
	}
	if err = (record{Step: stepForth, SHA256: p.SHA256}).write(); err == nil {
		a.begun <- p
	}
	return none, err
}

// Run goes on with the switch of an earlier daemon, and makes those that are asked for, until ctx ends.
func (a *Agent) Run(ctx context.Context) error {
	if a.left.Step != "" {
		// The lease comes first. But a program that has failed must not stay installed for want of a quorum.
		soon(ctx, func(context.Context) bool { return a.Cluster.Serving().Load().OK })
		a.finish(ctx, a.resume(ctx, a.left))
	}
	for {
		select {
		case <-ctx.Done():
			return nil
		case p := <-a.begun:
			r, limit := readRecord(), a.Cluster.NodeLease()/2
			if r.Step == stepRestart {
				r.Error = a.restart(ctx).Error()
				a.finish(ctx, r)
				continue
			}
			if p.Force || !a.canLend() { // an election comes first
				limit = keeper.TrialTime
			}
			a.Log.Info("switching to the new binary", "op", "upgrade", "sha256", r.SHA256)
			if err := a.takeTurn(ctx, p.Drain); err != nil {
				r.Error = err.Error()
			} else {
				r = a.goBack(ctx, r, a.try(ctx, a.stagedPath(), limit).Error())
			}
			a.finish(ctx, r)
		}
	}
}

// try installs a program and has it tried. That ends this daemon, so it only returns with an error.
func (a *Agent) try(ctx context.Context, program string, limit time.Duration) error {
	if err := keeper.SetHandover(keeper.RunDir, false); err != nil { // a restarted daemon would run the new file
		return err
	}
	if err := a.install(ctx, program); err != nil {
		return err
	}
	_ = os.Remove(a.stagedPath()) // the way back needs its room
	if program == ownExe {
		if _, err := a.Cluster.Serving().Wait(ctx, func(s cluster.Serving) bool { return s.OK }); err != nil {
			return err
		}
	}
	if err := a.lendInit(ctx); err != nil && program != ownExe {
		return err
	}
	return cmp.Or(a.Keep.Try(limit), retry.Pause(ctx, stepTime),
		errors.New("PID 1 did not start testing the new binary"))
}

// goBack installs the program of this daemon again, and returns only if that fails or is not needed.
func (a *Agent) goBack(ctx context.Context, r record, why string) record {
	r.Step, r.Error = stepBack, why
	if ctx.Err() == nil && a.sums.of(keeper.Exe()) != a.sums.of(ownExe) {
		err := r.write()
		if err == nil {
			err = a.try(ctx, ownExe, keeper.TrialTime)
		}
		r.Error += fmt.Sprintf("; restore the previous binary at %s before the node restarts: %v", keeper.Exe(), err)
	}
	return r
}

// resume is for a daemon that has started during a switch.
func (a *Agent) resume(ctx context.Context, r record) record {
	switch verdict := os.Getenv(keeper.TrialEnv); {
	case r.Step == stepRestart:
	case verdict == keeper.TrialOn:
		if err := a.confirm(ctx); err != nil {
			r.Error = cmp.Or(r.Error, err.Error())
		}
	case r.Step == stepBack:
	case verdict == "" && a.sums.of(ownExe) == r.SHA256: // the last daemon has crashed, before or after the trial
		r.Error = a.try(ctx, ownExe, keeper.TrialTime).Error()
	default:
		return a.goBack(ctx, r, cmp.Or(verdict, "the node daemon exited before the new binary was installed"))
	}
	return r
}

// BeforeReady must be called before the node daemon reports readiness. PID 1 then tries the other daemons, and returns
// to the previous release if one of them fails.
func (a *Agent) BeforeReady(ctx context.Context) {
	if a.left.Step == stepForth {
		a.preventReplay(ctx)
	}
}

// confirm ends a trial if the roles work. Else it waits for PID 1 to go back.
func (a *Agent) confirm(ctx context.Context) error {
	err := errors.New("the daemons have not started")
	if !soon(ctx, func(ctx context.Context) bool {
		if installed("mount", "spawn", "cfs") && retry.Pause(ctx, probation) == nil {
			err = cmp.Or(a.Answer(ctx), a.catchUp(ctx))
		}
		return err == nil
	}) {
		a.Log.Error("the new daemons do not work", "op", "upgrade", "err", err)
		return cmp.Or(retry.Pause(ctx, keeper.TrialTime), err)
	}
	if err := a.Keep.Reexec(); err != nil {
		return err
	} else if !soon(ctx, func(context.Context) bool { return installed("init") }) {
		return errors.New("PID 1 did not execute the new binary; see its log")
	}
	return a.Outside()
}

// installed reports whether none of these roles runs another file than this daemon.
func installed(names ...string) bool {
	all := roles()
	return !slices.ContainsFunc(names, func(name string) bool {
		return all[name] != 0 && !keeper.Runs(all[name], ownExe)
	})
}

// finish lets the next node have its turn. If this daemon ends before, the next one does.
func (a *Agent) finish(ctx context.Context, r record) {
	switched := r.Step != stepRestart
	if switched {
		a.tellClients(ctx)
	}
	for range retry.Until(ctx, 50*time.Millisecond, time.Second) {
		if r.Step = ""; ctx.Err() == nil && a.endTurn(ctx) == nil && r.write() == nil {
			if switched {
				a.Log.Info("version switch finished", "op", "upgrade", "version", a.Version, "err", r.Error)
			}
			return
		}
	}
}

// soon reports whether something is so within stepTime.
func soon(ctx context.Context, is func(context.Context) bool) bool {
	ctx, cancel := context.WithTimeout(ctx, stepTime)
	defer cancel()
	for range retry.Until(ctx, 5*time.Millisecond, 50*time.Millisecond) {
		if is(ctx) {
			return true
		}
	}
	return false
}
