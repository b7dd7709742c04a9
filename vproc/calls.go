package vproc

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/internal/call"
	"ssi/internal/gate"
	"ssi/internal/keeper"
	"ssi/vproc/internal/poll"
	"ssi/vproc/ptrace"
	"ssi/vproc/remote"
	"ssi/vproc/usage"
)

// syscallHandler is the gate.Handler for the system calls that the seccomp supervisor intercepts.
type syscallHandler struct {
	remote     *remote.Remote
	rexecve    *ptrace.Server
	migrations migrations
}

// Handle handles an intercepted call.
func (c syscallHandler) Handle(ctx context.Context, r *call.Request) call.Outcome {
	switch r.Nr {
	case call.Rexecve:
		return c.rexecve.Handle(ctx, r)
	case call.Migrate, call.Rfork:
		return c.migrations.handleSyscall(ctx, r)
	case call.Getrusage, call.Times:
		return usage.Answer(r)
	}
	o := c.remote.Handle(ctx, r)
	// The caller may be trying to attach to a process on another node.
	if e := o.Reply.Errno; r.Nr == call.Ptrace && e == unix.EPERM || r.Nr == call.PerfEventOpen && e == unix.EACCES {
		return c.migrations.followTracee(ctx, r, e)
	}
	return o
}

// Quick handles the calls that can be answered at once; see gate.Config.
func (c syscallHandler) Quick(r *call.Request) (o call.Outcome, ok bool) {
	switch r.Nr {
	case call.Rexecve, call.Migrate, call.Rfork:
		return o, false
	case call.Getrusage, call.Times:
		return call.Outcome{Continue: true}, !usage.Concerns(int(r.Caller.PID))
	}
	return c.remote.Quick(r)
}

// watchOutage implements gate.Config.WatchOutage.
func (s *Space) watchOutage(r *call.Request) (occurred func() bool) {
	switch r.Nr {
	case call.Rexecve, call.Ptrace, call.PerfEventOpen: // a migration may have started
		return nil
	case call.Migrate, call.Rfork: // see migrations.handleSyscall
		return func() bool { return true }
	}
	before, changed := s.cluster.Serving().Get()
	return func() bool { return !before.OK || poll.Closed(changed) }
}

// awaitOutage implements remote.Config.AwaitOutage.
func (s *Space) awaitOutage(ctx context.Context) bool {
	for {
		serving, changed := s.cluster.Serving().Get()
		if !serving.OK {
			return true
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
}

// Serve handles intercepted system calls until ctx ends. Calls wait until this node serves, because it does not know
// the other nodes before that.
func (s *Space) Serve(ctx context.Context) error {
	if err := s.awaitServing(ctx); err != nil {
		return nil // the node is shutting down
	}
	listeners, err := s.listeners(nil)
	if err != nil {
		return err
	}
	known := map[uint64]bool{}
	for n := range listeners {
		known[n] = true
	}
	var background sync.WaitGroup
	defer background.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	background.Go(func() { migrations{s}.serveSignalRequests(ctx) })
	background.Go(func() { s.programs.Run(ctx, s.updateLauncher) })
	background.Go(func() { s.forwardLease(ctx) })
	background.Go(func() { s.level.Run(ctx) })
	background.Go(func() {
		if err := usage.Limit(ctx); err != nil {
			s.log.Warn("CPU time limits will count only the time used on this node", "op", "usage", "err", err)
		}
	})
	calls := syscallHandler{s.remote, s.rexecve, migrations{s}}
	g, err := gate.New(gate.Config{
		Log: s.log, Node: s.cluster.Self(), Journal: filepath.Join(keeper.RunDir, "gate.journal"), Handler: calls,
		Quick: calls.Quick, Kept: listeners, Desk: s.dispatcher, Storage: s.Storage, WatchOutage: s.watchOutage,
		Gone: func(n uint64) {
			if err := s.keep.Drop(listenerName(n)); err != nil {
				s.log.Warn("cannot drop a seccomp listener", "op", "keeper", "err", err)
			}
		},
	})
	if err != nil {
		for _, f := range listeners {
			_ = f.Close()
		}
		return err
	}
	defer func() {
		if err := g.Close(); err != nil {
			s.log.Warn("cannot close the seccomp supervisor", "op", "close", "err", err)
		}
	}()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-s.keep.Done():
			return nil
		case <-s.keep.Kept():
		}
		fresh, err := s.listeners(known)
		if err != nil {
			return err
		}
		for n, f := range fresh {
			known[n] = true
			if err := g.Add(f, n); err != nil {
				return err
			}
		}
	}
}

func listenerName(n uint64) string { return keeper.GatePrefix + strconv.FormatUint(n, 10) }

// listeners fetches the seccomp listeners that are not in known from the file descriptor store.
func (s *Space) listeners(known map[uint64]bool) (map[uint64]*os.File, error) {
	names, err := s.keep.Names(keeper.GatePrefix)
	if err != nil {
		return nil, fmt.Errorf("list the seccomp listeners: %w", err)
	}
	found := map[uint64]*os.File{}
	for _, name := range names {
		n, err := strconv.ParseUint(strings.TrimPrefix(name, keeper.GatePrefix), 10, 64)
		if err != nil || known[n] {
			continue
		}
		f, err := s.keep.Take(name)
		if err != nil {
			continue // dropped meanwhile
		}
		found[n] = f
	}
	return found, nil
}
