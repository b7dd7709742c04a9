package drain

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
)

// A server of node 3, its clients, and a job of another home.
const server3, client3, lastClient3, stranger = jobOf3, jobOf3 + 1, jobOf3 + 2, jobOf2

// interruptAt returns a Drainer for a cluster that has those jobs on a host, and a context that ends during the
// migration of one of them. That migration completes, although its request may fail.
func interruptAt(t *testing.T, host id.Node, pid id.PID) (*fakeCluster, *Drainer, context.Context) {
	c := newFakeCluster()
	c.hosts, c.server = map[id.PID]id.Node{server3: host, client3: host, lastClient3: host, stranger: host}, server3
	ctx, cancel := context.WithCancel(t.Context())
	t.Cleanup(cancel)
	held := false
	call := func(ctx context.Context, method string, params, reply any) error {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		err := c.call(ctx, method, params, reply)
		switch p := params.(type) {
		case api.MigrateFrom:
			if held = p.HoldPorts; p.PID == pid {
				cancel()
			}
		case api.ReleasePorts:
			if held && c.pinned == 0 && c.hosts[server3] != c.hosts[lastClient3] {
				t.Error("the ports are free before the clients have moved")
			}
		}
		return errors.Join(err, ctx.Err())
	}
	return c, &Drainer{Call: call, Moved: func(Move) {}, Lifetime: t.Context()}, ctx
}

func TestInterruptedDrainKeepsClientsWithServer(t *testing.T) {
	for _, at := range []id.PID{server3, client3} {
		for _, addresses := range [][]netip.Addr{nil, {netip.MustParseAddr("10.0.0.60")}} {
			synctest.Test(t, func(t *testing.T) {
				c, d, ctx := interruptAt(t, 3, at)
				c.addresses = addresses
				_, err := d.Start(ctx, 3, func(ctx context.Context) error { return ctx.Err() })
				testkit.Equal(t, "interrupted", errors.Is(err, context.Canceled), true)
				if at == client3 { // it may have moved before
					c.hosts[stranger] = 3
				}
				testkit.Equal(t, fmt.Sprint("the hosts after an interrupt at ", at, addresses), c.hosts,
					map[id.PID]id.Node{server3: 1, client3: 1, lastClient3: 1, stranger: 3})
			})
		}
	}
}

func TestInterruptedDrainNamesClientThatStays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, d, ctx := interruptAt(t, 3, server3)
		c.pinned = client3
		if _, err := d.Drain(ctx, 3); !strings.Contains(fmt.Sprint(err), "has not followed its server: it is pinned") {
			t.Errorf("the error is %v", err)
		}
	})
}

func TestInterruptedRefillReturnsAllOrNone(t *testing.T) {
	for pinned, want := range map[id.PID]id.Node{0: 3, lastClient3: 1} {
		for _, at := range []id.PID{server3, client3} {
			synctest.Test(t, func(t *testing.T) {
				c, d, ctx := interruptAt(t, 1, at)
				c.pinned = pinned
				_, err := d.Refill(ctx, 3)
				testkit.Equal(t, "interrupted", errors.Is(err, context.Canceled), true)
				testkit.Equal(t, fmt.Sprint("the hosts after an interrupt at ", at), c.hosts,
					map[id.PID]id.Node{server3: want, client3: want, lastClient3: want, stranger: 1})
			})
		}
	}
}

func TestInterruptedDrainEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, d, ctx := interruptAt(t, 3, server3)
		c.pinned = client3
		call, began := d.Call, time.Now()
		d.Call = func(ctx context.Context, method string, params, reply any) error {
			if m, is := params.(api.MigrateFrom); is && m.PID == client3 {
				<-ctx.Done()
			}
			return call(ctx, method, params, reply)
		}
		if _, err := d.Drain(ctx, 3); !strings.Contains(fmt.Sprint(err), "not followed") {
			t.Errorf("the error is %v", err)
		}
		testkit.Equal(t, "the simulated time", time.Since(began), followTimeout)
	})
}
