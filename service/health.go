package service

import (
	"cmp"
	"fmt"
	"time"
)

const (
	// linkGrace is how long the link of a service's address may be down before the service moves.
	linkGrace = 2 * time.Second
	// linkRetry is how often a link that stays down counts as a failure, so that other nodes are considered again.
	linkRetry = 30 * time.Second
)

// health turns observations of one service on this node into failures. It does no I/O. Services.mu guards it.
type health struct {
	suspected *failure  // waits for observeUnit, which tells whether the service is meant to run
	starting  bool      // suspected happened before the service could start
	confirmed *failure  // waits to be recorded in the registry
	restartAt time.Time // zero unless a restart is scheduled
	problem   string    // the cause of the last failure, until the service runs again

	counted   uint64 // the unitState.changed of the last failure
	failedRun uint64 // its unitState.activated

	addressLost bool
	linkDue     time.Time // when a link that is down next counts as a failure; zero while it is up
	linkProblem string

	checking     bool
	checkAt      time.Time
	failedChecks int
	checkProblem string
	passedRun    uint64 // the unitState.activated of the last run that has passed a check
}

// trouble returns what is wrong with the service, or "".
func (h *health) trouble() string { return cmp.Or(h.problem, h.linkProblem, h.checkProblem) }

// observeUnit confirms or dismisses a suspected failure, and notices a crash or a recovery.
func (h *health) observeUnit(u unitState) {
	f, starting := h.suspected, h.starting
	if h.suspected, h.starting = nil, false; f == nil && u.crashed() && u.changed != h.counted {
		f = &failure{cause: fmt.Sprintf("failed (%s)", u.result), restart: true}
	}
	if f != nil && f.fatal && f.restart && (u.active == "active" || u.active == "activating" && !u.crashed()) {
		f = nil // the start has only outlasted jobTime, or has been repeated successfully
	}
	switch {
	case !u.wanted && !starting:
		h.problem, h.checkProblem, h.failedChecks, h.restartAt = "", "", 0, time.Time{}
	case f != nil:
		if f.restart {
			h.problem, h.counted, h.failedRun = f.cause, u.changed, u.activated
		}
		f.restart = f.restart && !u.batch && u.sub != "auto-restart"
		f.movable, h.confirmed = u.enabled && !u.batch, f
	case u.active == "active" && u.activated != h.failedRun:
		h.problem, h.restartAt = "", time.Time{}
	case u.active == "inactive" && !h.recovering():
		h.problem, h.checkProblem = "", ""
	}
}

// recovering reports whether a failure still has to be recorded, or is followed by a restart.
func (h *health) recovering() bool { return h.confirmed != nil || !h.restartAt.IsZero() }

// recorded notes that a confirmed failure is in the registry.
func (h *health) recorded(f *failure, restartAt time.Time) {
	if h.confirmed == f {
		h.confirmed = nil
	}
	if f.restart {
		h.restartAt = restartAt
	}
}

// observeAddress notes the state of the service's address.
func (h *health) observeAddress(address string, present, linkUp bool, now time.Time) {
	switch h.addressLost = !present; {
	case !present || linkUp:
		h.linkDue, h.linkProblem = time.Time{}, ""
	case h.linkDue.IsZero():
		h.linkDue = now.Add(linkGrace)
	case !now.Before(h.linkDue) && h.suspected == nil:
		h.linkDue, h.linkProblem = now.Add(linkRetry), "the link of address "+address+" is down"
		h.suspected = &failure{cause: h.linkProblem, fatal: true}
	}
}

// observeCheck notes the result of a health check, and the state of the unit after it. Like a start, the first
// successful check of a run may take as long as the unit's start timeout. That can be infinite, so failed checks are
// reported in the meantime.
func (h *health) observeCheck(err error, u unitState) {
	switch {
	case err == nil:
		if h.checkProblem != "" && h.confirmed == nil { // it has recovered before its restart was due
			h.problem, h.restartAt = "", time.Time{}
		}
		h.failedChecks, h.checkProblem, h.passedRun = 0, "", u.activated
	case u.active != "active" || u.busy || h.recovering():
		h.failedChecks = 0
	case h.failedChecks+1 < checkAttempts:
		h.failedChecks++
	default:
		switch h.failedChecks, h.checkProblem = 0, "health check: "+err.Error(); {
		case u.stoppedPart != "": // a restart would start that
			h.checkProblem += " (not restarted, because " + u.stoppedPart + " was stopped)"
		case u.young && u.activated != h.passedRun:
			h.checkProblem += " (none has passed since its start)"
		default:
			h.suspected = &failure{cause: h.checkProblem, restart: true}
		}
	}
}

// restartDue reports whether a scheduled restart should begin.
func (h *health) restartDue(now time.Time) bool {
	return !h.restartAt.IsZero() && !now.Before(h.restartAt)
}
