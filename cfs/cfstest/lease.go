package cfstest

import (
	"context"
	"fmt"
	"os"
	"time"

	"ssi/cfs/client"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/internal/whole"
)

func (s spec) leaseFile(node int) string { return s.dir(node) + ".lease" }

// Lease gives a node a lease that ends after some time. Until the first call, a node has incarnation 1 and a lease of
// a second that is always renewed.
func (c *Cluster) Lease(node int, incarnation uint64, d time.Duration) {
	c.t.Helper()
	c.SetLease(node, client.Lease{Incarnation: incarnation, Left: d, Length: d})
}

// SetLease is like Lease, for a lease that may have begun earlier.
func (c *Cluster) SetLease(node int, l client.Lease) {
	c.t.Helper()
	text := fmt.Append(nil, l.Incarnation, int64(sys.Boottime()+l.Left), int64(l.Length))
	must(c.t, whole.Write(c.spec.leaseFile(node), 0o644, text))
}

func (d *daemon) readLease() (l client.Lease) {
	text, _ := os.ReadFile(d.leaseFile(d.Node))
	if _, err := fmt.Sscan(string(text), &l.Incarnation, &l.Left, &l.Length); err != nil {
		return client.Lease{Incarnation: 1, Left: time.Second, Length: time.Second}
	}
	l.Left -= sys.Boottime()
	return l
}

// runServer also does the cluster's part: it declares unresponsive nodes dead.
func (d *daemon) runServer(ctx context.Context) error {
	const poll = 100 * time.Millisecond
	go func() {
		for range retry.Until(ctx, poll, poll) {
			for _, node := range d.server.Unresponsive() {
				d.server.Evict(node)
			}
		}
	}()
	return d.server.Run(ctx)
}
