package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"ssi/cluster"
	"ssi/internal/config"
	"ssi/internal/id"
)

// onServing passes the fence on to the parts. A daemon that starts
// fences nothing yet: what an earlier one left may go on within its lease, see
// fenceLeftovers.
func (a *assembly) onServing(s cluster.Serving) {
	a.mu.Lock()
	defer a.mu.Unlock()
	switch {
	case s.OK:
		for _, p := range a.parts {
			if p.Serve != nil {
				p.Serve()
			}
		}
		a.readyOnce.Do(func() { close(a.ready) })
	case a.served:
		a.fence(s.Cause)
	}
	a.served = a.served || s.OK
}

// fence ends what this node does for others; a.mu is held.
func (a *assembly) fence(cause string) {
	for _, p := range slices.Backward(a.parts) {
		if p.Fence != nil {
			p.Fence(cause)
		}
	}
}

// fenceLeftovers ends what an earlier daemon ran for others, if this one gets no
// lease within the time for which that one's can have lasted.
func (a *assembly) fenceLeftovers(ctx context.Context) {
	select {
	case <-ctx.Done():
		return
	case <-time.After(a.cluster.NodeLease()):
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.served {
		a.fence("the daemon was restarted and found no contact with the cluster")
		a.served = true
	}
}

// onGone has the parts clean up after a node that has left the cluster.
func (a *assembly) onGone(ctx context.Context, n id.Node, cause string) error {
	var failed []error
	for _, p := range a.parts {
		if p.Gone == nil {
			continue
		}
		if err := p.Gone(ctx, n, cause); err != nil {
			failed = append(failed, fmt.Errorf("%s: %w", p.Name, err))
		}
	}
	return errors.Join(failed...)
}

// init does the work of whoever holds init, until ctx ends.
func (a *assembly) init(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for _, p := range a.parts {
		if p.Init == nil {
			continue
		}
		begun, ready := context.WithCancel(ctx)
		wg.Go(func() {
			defer ready()
			p.Init(ctx, ready)
		})
		<-begun.Done()
		if ctx.Err() != nil {
			return
		}
	}
}

// tellReady tells what waits for this node to serve.
func (a *assembly) tellReady(ctx context.Context) {
	select {
	case <-ctx.Done():
		return
	case <-a.ready:
	}
	if a.cfg.Root == config.RootCFS { // who came before would live beneath it
		select {
		case <-ctx.Done():
			return
		case <-a.rooted:
		}
	}
	a.upgrades.BeforeReady(ctx)
	a.letIn()
	select {
	case <-ctx.Done():
	case <-a.rooted:
		a.machine.Settled()
	}
}

// letIn has logins begin.
func (n *role) letIn() {
	if err := n.keep.Ready(n.cfg.Machine.Services); err != nil {
		n.log.Warn("cannot report readiness; logins are delayed", "op", "ready", "err", err)
	}
}
