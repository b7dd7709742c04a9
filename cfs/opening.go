package cfs

import (
	"context"
	"errors"
	"sync"
	"time"

	"ssi/cluster/tunnel"
	"ssi/internal/id"
)

// openTime is how long the tunnel may take to come up.
const openTime = 30 * time.Second

// opening is the tunnel between the nodes, which begins when somebody needs it.
type opening struct {
	begin func()
	ready chan struct{}

	mu  sync.Mutex
	err error // why it is not there
}

// open prepares the tunnel; wg waits for its end with ctx.
func (r *Root) open(ctx context.Context, wg *sync.WaitGroup) *opening {
	o := &opening{ready: make(chan struct{})}
	ready := sync.OnceFunc(func() { close(o.ready) })
	o.begin = sync.OnceFunc(func() {
		wg.Go(func() {
			tunnel.Run(ctx, r.Cluster, r.Load, ready, func(err error) {
				r.Log.Warn("the tunnel between the nodes", "op", "tunnel", "err", err)
				o.mu.Lock()
				defer o.mu.Unlock()
				o.err = err
			})
		})
	})
	return o
}

// await has the tunnel opened and waits for it.
func (o *opening) await(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, openTime)
	defer cancel()
	return o.opened(ctx)
}

// reach does the same, and waits until a node answers at its other end.
func (o *opening) reach(ctx context.Context, clusterID string, n id.Node) error {
	ctx, cancel := context.WithTimeout(ctx, openTime)
	defer cancel()
	if err := o.opened(ctx); err != nil {
		return err
	}
	return tunnel.Reach(ctx, clusterID, n)
}

func (o *opening) opened(ctx context.Context) error {
	o.begin()
	select {
	case <-o.ready:
		return nil
	case <-ctx.Done():
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	return errors.Join(o.err, context.Cause(ctx),
		errors.New("`tunnel = false` in ssi.toml does without, where nobody else reaches the interconnect"))
}
