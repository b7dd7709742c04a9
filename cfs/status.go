package cfs

import (
	"log/slog"
	"strings"
	"sync"

	"ssi/internal/api"
)

// reporter holds the status of the shared root and logs its changes.
type reporter struct {
	log *slog.Logger

	mu        sync.Mutex
	current   api.PartInfo
	configErr error // why ssi.toml is not in effect; shown if there is no other problem
}

// get returns the status.
func (rp *reporter) get() api.PartInfo {
	rp.mu.Lock()
	defer rp.mu.Unlock()
	if rp.configErr != nil && rp.current.Wrong == "" {
		return api.PartInfo{Does: rp.current.Does, Wrong: rp.configErr.Error()}
	}
	return rp.current
}

// set replaces the status and logs it if it has changed. The advice is shown only with an error.
func (rp *reporter) set(activity string, err error, advice string) {
	s := api.PartInfo{Does: activity}
	if err != nil {
		s.Wrong, s.Todo = strings.ReplaceAll(err.Error(), "\n", "; "), advice
	}
	rp.mu.Lock()
	defer rp.mu.Unlock()
	if s == rp.current {
		return
	}
	rp.current = s
	if err != nil {
		rp.log.Warn("the shared root has a problem", "op", "root", "err", s.Wrong)
	} else if activity != "" {
		rp.log.Info("the shared root changed state", "op", "root", "what", activity)
	}
}

// progress replaces the status without logging it.
func (rp *reporter) progress(activity string) {
	rp.mu.Lock()
	defer rp.mu.Unlock()
	rp.current = api.PartInfo{Does: activity}
}

// setConfigError records why ssi.toml is not in effect.
func (rp *reporter) setConfigError(err error) {
	rp.mu.Lock()
	defer rp.mu.Unlock()
	rp.configErr = err
}
