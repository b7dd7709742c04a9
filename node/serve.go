package node

import (
	"context"
	"fmt"
	"net"
	"path/filepath"
	"sync"
	"time"

	"ssi/cluster"
	"ssi/internal/api"
	"ssi/internal/keeper"
	"ssi/internal/sys"
	"ssi/vproc/spawn"
)

// serveAndClose runs the node and closes it. A call from another node may wait for CFS, which answers only after the
// next daemon has joined the cluster. If that blocks the shutdown, serveAndClose leaves the rest to process exit.
func (a *assembly) serveAndClose(ctx context.Context) error {
	done := make(chan error, 1)
	go func() {
		err := a.serve(ctx)
		a.close()
		done <- err
	}()
	select {
	case err := <-done:
		return err
	case <-a.cluster.Ended():
	}
	const limit = 2 * partsTimeout
	select {
	case err := <-done:
		return err
	case <-time.After(limit):
		return fmt.Errorf("%w: its shutdown did not finish within %v", cluster.ErrRestart, limit)
	}
}

// serve runs the parts until ctx ends; then the node leaves in order.
func (a *assembly) serve(ctx context.Context) error {
	l, err := a.keep.Listen("ics", "tcp", a.cfg.Listen)
	if err != nil {
		return fmt.Errorf("internode port: %w", err)
	}
	run, stop := context.WithCancelCause(context.WithoutCancel(ctx))
	var wg sync.WaitGroup
	defer a.awaitParts(&wg)
	defer stop(nil)
	for _, p := range a.parts {
		if p.Run != nil {
			wg.Go(func() {
				if err := p.Run(run); err != nil {
					stop(err)
				}
			})
		}
	}
	wg.Go(func() { a.fenceLeftovers(run) })
	wg.Go(func() { a.tellReady(run) })
	wg.Go(func() {
		select {
		case <-run.Done():
			return
		case <-ctx.Done():
		}
		leave, cancel := context.WithTimeout(run, leaveTimeout)
		defer cancel()
		if err := a.leave(leave); err != nil {
			a.log.Warn("cannot leave the cluster", "err", err)
		}
		stop(context.Cause(ctx))
	})
	a.keep.AddProbe(a.cluster.Probe)
	return a.cluster.Run(run, l)
}

// awaitParts waits for their end. CFS may answer a part only when the next daemon has joined the cluster, so with that
// it waits for partsTimeout: the process ends in any case.
func (a *assembly) awaitParts(wg *sync.WaitGroup) {
	if !a.hasCFS() {
		wg.Wait()
		return
	}
	ended := make(chan struct{})
	go func() {
		wg.Wait()
		close(ended)
	}()
	select {
	case <-ended:
	case <-time.After(partsTimeout):
		a.log.Warn("a subsystem is still waiting for CFS", "op", "end", "after", partsTimeout)
	}
}

// leave takes the node out of the cluster, if its parts can do without.
func (a *assembly) leave(ctx context.Context) error {
	for _, p := range a.parts {
		if p.Leave == nil {
			continue
		}
		if err := p.Leave(ctx); err != nil {
			return fmt.Errorf("the node stays in the cluster: %s: %w", p.Name, err)
		}
	}
	return a.cluster.Leave(ctx, "orderly shutdown", a.returnsWithState())
}

// returnsWithState reports whether the machine is rebooting, and will still have its copy of the cluster state.
func (a *assembly) returnsWithState() bool {
	ending := keeper.Begun()
	diskless := keeper.OnMachine() && sys.InMemory(a.cfg.StateDir) // the tmpfs of a lab outlasts a reboot
	return (ending == keeper.Reboot || ending == keeper.Kexec) && !diskless
}

// serveLocal answers the local socket until ctx ends.
func serveLocal(ctx context.Context, s *api.Server, l *net.UnixListener) error {
	stop := context.AfterFunc(ctx, s.Close)
	defer s.Close()
	defer stop()
	return s.Serve(l)
}

// watchIdentity has the daemon start anew when this machine was made a node anew
// (`ssi cluster init --force`, `ssi cluster join --force`), or it has lost PID 1.
func (a *assembly) watchIdentity(ctx context.Context) error {
	tick := time.NewTicker(identityCheck)
	defer tick.Stop()
	for !a.cluster.Replaced() {
		select {
		case <-ctx.Done():
			return nil
		case <-a.keep.Done():
			return fmt.Errorf("%w: %w", cluster.ErrRestart, keeper.ErrLost)
		case <-tick.C:
		}
	}
	if err := a.restartSpawn(); err != nil { // its filter is of the old number
		a.log.Error("cannot restart the spawn daemon", "op", "spawn", "err", err)
	}
	return fmt.Errorf("%w: this machine has a new node identity", cluster.ErrRestart)
}

// restartSpawn restarts the spawn daemon without failing a command that is being started.
func (a *assembly) restartSpawn() error {
	return spawn.BetweenRequests(filepath.Join(keeper.RunDir, keeper.SpawnSocket), a.keep.RestartSpawn)
}

// end has PID 1 end this machine; PID 1 asks this process to leave once the users'
// processes have ended.
func (n *role) end(action, cause string, kexec bool) {
	n.log.Warn("shutting down", "action", action, "cause", cause)
	ending := keeper.PowerOff
	switch action {
	case api.ActionHalt:
		ending = keeper.Halt
	case api.ActionReboot:
		if ending = keeper.Reboot; kexec {
			ending = keeper.Kexec
		}
	}
	if err := n.keep.Shutdown(ending); err != nil {
		n.log.Error("cannot shut down the machine", "err", err)
	}
}
