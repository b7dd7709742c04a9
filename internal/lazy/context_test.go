package lazy

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

type key struct{}

// chain is a standard context with a value, and three descendants.
type chain struct {
	contexts []context.Context
	cancels  []func(error)
}

func (c *chain) add(ctx context.Context, cancel func(error)) context.Context {
	c.contexts, c.cancels = append(c.contexts, ctx), append(c.cancels, cancel)
	return ctx
}

func newChain(withCause func(context.Context) (context.Context, context.CancelCauseFunc),
	withTimeout func(context.Context, time.Duration) (context.Context, context.CancelFunc),
	withCancel func(context.Context) (context.Context, context.CancelFunc)) *chain {
	c := &chain{}
	root := c.add(context.WithCancelCause(context.WithValue(context.Background(), key{}, "value")))
	timed, stop := withTimeout(c.add(withCause(root)), time.Second)
	last, cancel := withCancel(c.add(timed, func(error) { stop() }))
	c.add(last, func(error) { cancel() })
	return c
}

// observe describes a context. Only wait calls Done.
func observe(ctx context.Context, wait bool) string {
	deadline, has := ctx.Deadline()
	text := fmt.Sprint(ctx.Err(), context.Cause(ctx), ctx.Value(key{}), deadline, has)
	if wait {
		child, cancel := context.WithCancel(ctx)
		defer cancel()
		select {
		case <-ctx.Done():
			text += fmt.Sprint(" done ", context.Cause(child))
		default:
		}
	}
	return text
}

// After any single ending, at any level, each context looks like the standard one, whenever it was first waited for.
func TestLikeStandard(t *testing.T) {
	for seed := range uint64(500) {
		synctest.Test(t, func(t *testing.T) {
			r := rand.New(rand.NewPCG(seed, 0))
			want := newChain(context.WithCancelCause, context.WithTimeout, context.WithCancel)
			got := newChain(WithCancelCause, WithTimeout, WithCancel)
			compare := func(when string) {
				for range r.IntN(4) {
					i, wait := r.IntN(len(got.contexts)), r.IntN(3) == 0
					if g, w := observe(got.contexts[i], wait), observe(want.contexts[i], wait); g != w {
						t.Fatalf("seed %d, context %d %s: got %q, want %q", seed, i, when, g, w)
					}
				}
			}
			compare("at first")
			if i, cause := r.IntN(len(got.contexts)+1), errors.New("cause"); i < len(got.contexts) {
				got.cancels[i](cause)
				want.cancels[i](cause)
			} else {
				<-time.After(time.Second)
				synctest.Wait()
			}
			compare("after an ending")
			for i := range slices.Backward(got.contexts) {
				got.cancels[i](nil)
				want.cancels[i](nil)
			}
			<-time.After(time.Second)
			compare("at last")
		})
	}
}

func TestUnusedContextIsCheap(t *testing.T) {
	parent := t.Context()
	if n := testing.AllocsPerRun(100, func() {
		ctx, cancel := WithTimeout(parent, time.Hour)
		_, _ = ctx.Err(), ctx.Value(key{})
		cancel()
	}); n > 2 {
		t.Errorf("%v allocations", n)
	}
}
