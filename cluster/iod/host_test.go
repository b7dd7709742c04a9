package iod

import (
	"testing"
	"testing/synctest"
	"time"

	"ssi/internal/errno"
	"ssi/internal/id"
)

// A node that cannot ask the others must not conclude that they have nothing.
func TestAllWithoutCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := &Host{Self: 1, joining: true, fenced: time.Now(), changed: make(chan struct{}), lives: map[id.Node]*life{}}
		answer := func(id.Node) (bool, error) { return true, nil }
		if _, err := All(h, answer); !errno.Is(err, errno.Fenced) {
			t.Errorf("before the members are known: %v", err)
		}

		h.fenced = time.Now()
		time.AfterFunc(time.Second, func() {
			h.mu.Lock()
			defer h.mu.Unlock()
			h.joining, h.lives[2] = false, newLife(1)
			close(h.changed)
		})
		if got, err := All(h, answer); err != nil || !got[2] {
			t.Errorf("while the node joins: %v, %v", got, err)
		}

		h.fenced = time.Now().Add(-2 * fencedTime)
		refuse := func(n id.Node) (bool, error) { return false, errno.New(errno.Fenced, "", n, "fenced") }
		if _, err := All(h, refuse); !errno.Is(err, errno.Fenced) {
			t.Errorf("when cut off: %v", err)
		}

		h.plan.Life = 1
		rejoin := func(id.Node) (bool, error) {
			h.plan.Life++
			return false, ErrGone
		}
		if _, err := All(h, rejoin); !errno.Is(err, errno.Fenced) {
			t.Errorf("when declared dead: %v", err)
		}
	})
}
