package cluster

import (
	"sync/atomic"
	"testing"

	"ssi/cluster/core"
)

// TestFullVoter fills the disk of a voter: it hands its vote on and serves without
// interruption. When there is room it votes again.
func TestFullVoter(t *testing.T) {
	t.Parallel()
	var room *atomic.Uint64 // of the last node
	m := clusterOf(t, 3, func(m *machine) {
		own := new(atomic.Uint64)
		own.Store(enoughRoom)
		m.change = func(cfg *Config) { cfg.free = func(string) (uint64, error) { return own.Load(), nil } }
		room = own
	})[2]
	await(t, "a vote", m.c.Status(), func(s core.Status) bool { return s.Voter && s.Serving })
	m.mu.Lock()
	told := len(m.serving)
	m.mu.Unlock()
	room.Store(fullRoom - 1)
	await(t, "no vote", m.c.Status(), func(s core.Status) bool { return !s.Voter && s.RaftID == 0 })
	if _, err := m.c.Registry().Put(m.ctx(), true, "/full", []byte("v"), 0); err != nil {
		t.Error(err)
	}
	m.mu.Lock()
	if len(m.serving) != told {
		t.Errorf("the node was fenced: %+v", m.serving)
	}
	m.mu.Unlock()
	room.Store(enoughRoom)
	await(t, "a vote again", m.c.Status(), func(s core.Status) bool { return s.Voter && s.Serving })
}
