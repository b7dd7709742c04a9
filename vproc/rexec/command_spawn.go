package rexec

import (
	"context"
	"errors"
	"os"
	"time"

	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/vproc/image"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/trampoline"
	"ssi/vproc/usage"
)

// spawnTries is the maximum number of attempts to create a command's process.
const spawnTries = 4

// spawn creates the process. It repeats an attempt that had no effect, because the spawn daemon can die and an outage
// can freeze the placeholders at any time.
func (c *command) spawn(ctx context.Context, spec *proc.Spec) (int32, *os.File, error) {
	for try := 1; ; try++ {
		c.awaitLease(ctx)
		a := spawnAttempt{command: c}
		pid, pidfd, err := a.run(ctx, spec)
		if timedOut(ctx, err) {
			c.runner.log.Error("the spawn daemon is not responding; restarting it", "op", "spawn", "err", err)
			c.runner.nodeLink.send(protocol.Message(protocol.MsgRestartSpawn))
		}
		_, final := errors.AsType[*proc.Failure](err)
		if err == nil || final || a.unrepeatable || try == spawnTries || ctx.Err() != nil || c.wasFenced() {
			return pid, pidfd, err
		}
		c.runner.log.Info("cannot create a command's process; trying again", "op", "spawn", "peer", c.from, "err", err)
	}
}

// timedOut reports whether an attempt under ctx has failed because of its own time limit.
func timedOut(ctx context.Context, err error) bool {
	return ctx.Err() == nil && (errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded))
}

// awaitLease waits while the command's process would be frozen.
func (c *command) awaitLease(ctx context.Context) {
	for range retry.Until(ctx, reconnectMinDelay, reconnectMaxDelay) {
		if c.from == 0 || !c.runner.procs.lease.lapsedWithin(0) || poll.Closed(c.failed) {
			return
		}
	}
}

// spawnAttempt is one attempt to create a command's process.
type spawnAttempt struct {
	*command
	unrepeatable bool // it may have had an effect, even if it has failed
}

// run creates the process, with the caller's identity if possible.
func (a *spawnAttempt) run(ctx context.Context, spec *proc.Spec) (pid int32, pidfd *os.File, err error) {
	ctx, cancel := context.WithTimeout(ctx, spawnTimeout)
	defer cancel()
	if began := time.Now(); spec.Place.PID != 0 && a.runner.c.Places != nil {
		pid, pidfd, err = a.withTrampoline(ctx, spec, a.withCallerPID)
		if !isUnplaceable(err) || a.unrepeatable || a.runner.procs.lease.lapsedWithin(time.Since(began)) {
			return pid, pidfd, err
		}
		a.runner.log.Debug("cannot use the caller's PID; the command gets a local PID",
			"op", "rexec", "peer", a.from, "pid", spec.Place.PID, "cause", err)
	}
	if a.wasFenced() { // which also kills placeholders, and so can be why the identity was unavailable
		return 0, nil, errors.New("the node lost contact with the cluster during the start")
	}
	if err := a.io.UnshareTerminal(); err != nil { // the command gets a session of its own
		a.unrepeatable = true
		return 0, nil, err
	}
	plain := *spec
	plain.Place = proc.Place{}
	if a.io.TTY != nil {
		plain.Session, plain.Background = true, a.req.TTY.Background
	}
	if plain.Session { // the spawn daemon creates the trampoline of a session leader
		return a.withNewPID(ctx, &plain)
	}
	return a.withTrampoline(ctx, &plain, a.withNewPID)
}

// withTrampoline calls create for a new trampoline, which starts the command only if create succeeds. On a machine
// that cannot execute one, create gets the command itself.
func (a *spawnAttempt) withTrampoline(ctx context.Context, spec *proc.Spec,
	create func(context.Context, *proc.Spec) (int32, *os.File, error)) (int32, *os.File, error) {
	t, run, err := trampoline.New(spec, trampoline.FD, 0)
	if err != nil {
		a.runner.log.Debug("cannot create a trampoline", "op", "spawn", "err", err)
		return create(ctx, spec)
	}
	decide, err := t.Hold()
	if err != nil {
		return 0, nil, errors.Join(err, t.File.Close())
	}
	a.trampoline = t
	pid, pidfd, err := create(ctx, run)
	if err == nil {
		a.killIfFenced(pidfd)
	}
	if decide(err == nil); err != nil {
		a.cancelJournal()
		_, a.trampoline.File = t.File.Close(), nil
	}
	return pid, pidfd, err
}

func (a *spawnAttempt) withCallerPID(ctx context.Context, spec *proc.Spec) (int32, *os.File, error) {
	defer a.runner.nodeLink.setPlacedSoon(spec.Place.PID)() // before the process can make a request
	if inherit := image.InheritUndo(int(spec.Place.PID)); inherit != nil {
		a.family.Undo = func(semop sys.Semop) error {
			a.unrepeatable = true // the exit of this process applies the adjustments
			return inherit(semop)
		}
	}
	a.family.BeforeExec = a.journalBeforeExec
	pid, pidfd, err := a.create(ctx, spec, a.trampoline.File)
	if err != nil {
		a.runner.nodeLink.setPlaced(spec.Place.PID, false)
		return 0, nil, err
	}
	if a.req.Started != 0 {
		_ = usage.SetStarted(int(pid), a.req.Started-usage.BootEpoch()) // a full /run must not prevent the command
	}
	a.identity = spec.Place
	a.io.CloseControl() // a placeholder reports its state, instead of a session leader
	return pid, pidfd, nil
}

func (a *spawnAttempt) withNewPID(ctx context.Context, spec *proc.Spec) (int32, *os.File, error) {
	spawner, files := a.runner.c.Spawn, a.io.Child
	if a.from != 0 {
		spawner = a.runner.c.Guests
	}
	if a.unrepeatable = a.trampoline.File == nil; !a.unrepeatable {
		files = append(files[:trampoline.FD:trampoline.FD], a.trampoline.File)
	}
	pid, pidfd, err := spawner.SpawnRecorded(ctx, spec, files, a.journalBeforeSpawn())
	if err == nil {
		a.journal.EndSpawn(pid, pidfd)
	} else if a.unrepeatable {
		a.cancelJournal()
	}
	return pid, pidfd, err
}
