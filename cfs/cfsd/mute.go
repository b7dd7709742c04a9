package cfsd

import (
	"context"
	"net"
	"sync"
)

// Mute has the server of a file system end, and returns when no client can hear of it any more. Unlike Follow, it does
// not wait for a server that waits for its disk.
func (c *Control) Mute(ctx context.Context, name string) error {
	if err := c.Edit(name, func(m *Mount) { m.Disk, m.Dev = "", "" }); err != nil {
		return err
	}
	return call(ctx, methodMute, muteParams{name}, nil)
}

type muteParams struct {
	Name string `json:"name"`
}

func (d *daemon) mute(_ context.Context, p muteParams) (struct{}, error) {
	if exports, _ := d.running(); exports[p.Name] != nil {
		exports[p.Name].conns.cut()
	}
	return struct{}{}, nil
}

// connections is those of a server.
type connections struct {
	mu   sync.Mutex
	open map[net.Conn]bool // nil after cut
}

// add notes one until it is removed; after cut it closes it.
func (s *connections) add(c net.Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.open == nil {
		_ = c.Close()
		return
	}
	s.open[c] = true
}

func (s *connections) remove(c net.Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.open, c)
}

func (s *connections) muted() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.open == nil
}

func (s *connections) cut() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.open {
		_ = c.Close()
	}
	s.open = nil
}
