package ics

import (
	"context"
	"strings"
	"testing"

	"google.golang.org/protobuf/types/known/wrapperspb"

	"ssi/internal/errno"
	"ssi/internal/rate"
	"ssi/internal/testkit"
)

func TestUsersShareCalls(t *testing.T) {
	const limit, share = 16, 9
	tn := newNet(t)
	small := func(c *Config) { c.Limits.CallsPerConn = limit }
	one, two := tn.start(1, small), tn.start(2, small)
	two.echo.started = make(chan string, 2*limit) // a call that is canceled while it queues may still start
	tn.view(1)
	flood, cancel := context.WithCancel(rate.WithUser(t.Context(), 1001))
	defer cancel()
	ended := make(chan error, 2*limit)
	for range cap(ended) {
		go func() {
			_, err := one.call(flood, 2, "wait")
			ended <- err
		}()
	}
	for range share {
		testkit.Receive(t, "start of a call", two.echo.started)
	}
	for _, uid := range []uint32{1002, 0} {
		_, err := one.call(rate.WithUser(t.Context(), uid), 2, "x")
		testkit.Must(t, err)
	}
	cancel()
	for range cap(ended) {
		wantKind(t, testkit.Receive(t, "end of a call", ended), errno.Unavailable, "cancel")
	}
}

func TestUsersShareRequestBytes(t *testing.T) {
	p := newNet(t, 1, 2).nodes[1].peerOf(2)
	noWait, cancel := context.WithCancel(t.Context())
	cancel()
	request, total := wrapperspb.String(strings.Repeat("x", 1<<20)), 0
	for uid := uint32(1001); uid <= 1002; uid++ {
		before := total
		for {
			if _, err := p.acquireShare(rate.WithUser(noWait, uid), request); err != nil {
				break
			}
			total += len(request.Value)
		}
		if total == before || total+MaxCall > maxRequests {
			t.Errorf("user %d raises the bytes in progress from %d to %d", uid, before, total)
		}
	}
}
