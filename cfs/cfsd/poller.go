package cfsd

import (
	"context"

	"ssi/internal/api"
)

// A Poller repeats a query to the cfs daemon on one connection, because a new one costs more than the query. It is for
// one goroutine, which must close it.
type Poller struct {
	control *Control
	client  *api.Client // nil: not connected
}

// NewPoller returns a Poller that connects at its first query.
func (c *Control) NewPoller() *Poller { return &Poller{control: c} }

// Troubles is like Control.Troubles.
func (p *Poller) Troubles(ctx context.Context) (t Troubles, err error) {
	err = p.query(ctx, methodTroubles, struct{}{}, &t)
	return t, err
}

// Mounts returns the state of this node's clients.
func (p *Poller) Mounts(ctx context.Context) ([]api.CFSMount, error) {
	var s api.CFSStatus
	err := p.query(ctx, methodStatus, statusParams{}, &s)
	return s.Mounts, err
}

func (p *Poller) query(ctx context.Context, method string, params, result any) (err error) {
	if !p.control.runs() || p.client != nil && p.client.Call(ctx, method, params, result) == nil {
		return nil
	}
	p.Close() // the daemon may have restarted
	if p.client, err = api.DialPath(ctx, socket); err != nil {
		return err
	}
	if err = p.client.Call(ctx, method, params, result); err != nil {
		p.Close()
	}
	return err
}

// Close closes the connection.
func (p *Poller) Close() {
	if p.client != nil {
		_ = p.client.Close()
		p.client = nil
	}
}
