package cfsd

import (
	"context"
	"sync"
	"time"

	"ssi/cfs/client"
	"ssi/internal/api"
	"ssi/internal/errno"
)

// askTime is how long a server may take to say how it is.
const askTime = 3 * time.Second

func (d *daemon) status(ctx context.Context, p statusParams) (api.CFSStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, askTime)
	defer cancel()
	var wg sync.WaitGroup
	defer wg.Wait()
	plan := d.current()
	all := make([]api.CFSMount, len(plan.Mounts))
	for i, m := range plan.Mounts {
		is := &all[i]
		*is = api.CFSMount{Name: m.Name(), Dir: m.Dir, Node: m.Node, MovesTo: m.To}
		d.mu.Lock()
		e, run, err := d.exports[is.Name], d.mounts[is.Name], d.failed[is.Name]
		leaves := run != nil && run.leaving
		d.mu.Unlock()
		if err != nil && !leaves {
			is.Error = err.Error()
		}
		if e != nil {
			is.Sessions, _ = d.sessions(e)
			is.DiskLost = e.server.Lost()
			if loss := e.server.DiskLoss(); loss != nil {
				is.Loss = *loss
			}
		}
		if is.Ready = run != nil && !leaves; !is.Ready {
			continue
		}
		is.Warning = run.client.Warning()
		if count(is, run.client.Status()); p.Servers && is.Connected {
			wg.Go(func() { is.Server = askServer(ctx, run.client) })
		}
	}
	return api.CFSStatus{Mounts: all}, nil
}

func count(m *api.CFSMount, s client.Status) {
	m.Connected, m.Waiting, m.Requests, m.Hits, m.Messages = s.Connected, s.Waiting, s.Requests, s.Hits, s.Messages
	m.BytesRead, m.BytesWritten, m.Revokes, m.Evictions = s.BytesRead, s.BytesWritten, s.Revokes, s.Evictions
	m.EventsLost, m.Passed = s.EventsLost, s.Passed
	m.Inodes, m.Tokens, m.Journal = s.Inodes, s.Tokens, s.Journal
	if s.Loss.Time.After(m.Loss.Time) {
		m.Loss = s.Loss
	}
	for _, slow := range s.Slowest {
		m.Slowest = append(m.Slowest, api.CFSSlow{Op: slow.Op, Took: slow.Took})
	}
}

// askServer is nil if that does not answer.
func askServer(ctx context.Context, c *client.Client) *api.CFSServer {
	s, err := c.ServerStatus(ctx)
	if err != nil {
		return nil
	}
	return &s
}

func (d *daemon) who(ctx context.Context, p api.CFSWhoParams) (api.CFSUsers, error) {
	all := api.CFSUsers{Users: []api.CFSUser{}}
	_, mounts := d.running()
	m := mounts[p.Name]
	if m == nil {
		return all, errno.New(errno.NotFound, "", d.current().Self, "no CFS file system %.40q is mounted", p.Name)
	}
	ctx, cancel := context.WithTimeout(ctx, askTime)
	defer cancel()
	users, err := m.client.Who(ctx, string(p.Path))
	if err != nil {
		return all, errno.New(errno.KindOf(err), "", m.Node, "%w", err)
	}
	all.Users = append(all.Users, users...)
	return all, nil
}
