package upgrade

import (
	"cmp"
	"context"
	"errors"

	"ssi/internal/api"
	"ssi/internal/retry"
)

// Restart begins a restart of the node daemon alone, with the precautions of an upgrade: one node at a time, and with
// leadership lent to another voter. Progress reports the outcome.
func (a *Agent) Restart() error {
	if err := a.occupy(); err != nil {
		return err
	}
	defer a.busy.Unlock()
	err := record{Step: stepRestart, SHA256: readRecord().SHA256}.write()
	if err == nil {
		a.begun <- api.UpgradeParams{}
	}
	return err
}

// Progress reports whether a restart or switch is under way, and why the last one failed.
func Progress() (busy bool, failure string) {
	r := readRecord()
	return r.Step != "", r.Error
}

// restart ends this daemon, so it returns only with an error.
func (a *Agent) restart(ctx context.Context) error {
	if err := a.takeTurn(ctx, false); err != nil {
		return err
	}
	if err := a.Keep.StartAnew(); err != nil {
		return err
	}
	return cmp.Or(retry.Pause(ctx, stepTime), errors.New("PID 1 did not restart the node daemon"))
}
