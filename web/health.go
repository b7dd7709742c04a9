package web

import (
	"context"
	"net/http"
	"sync"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/monitor/health"
)

// healthTimePerNode extends the life of a report in a large cluster, because each one queries all nodes. With the
// page's pause of 2 s and 3 s for a silent node, the largest cluster still shows a fault within 10 s.
const healthTimePerNode = 39 * time.Millisecond

// healthReport is the reply to /api/health. It is separate from the feed, so that their timeouts do not add up.
type healthReport struct {
	Findings []health.Finding        `json:"findings"`
	Nodes    map[id.Node]nodeDetails `json:"nodes"` // those that have answered
}

type nodeDetails struct {
	Disks    []api.DiskUse       `json:"disks,omitempty"`
	Services []api.ServiceStatus `json:"services"` // null if unknown
}

// healthCache holds one report for all viewers.
type healthCache struct {
	mu      sync.Mutex
	packer  packer
	expires time.Time
	report  body
	err     error
}

func (h *handler) health(w http.ResponseWriter, r *http.Request, _ session) {
	report, err := h.reports.get(r.Context(), h.source, h.now)
	if err != nil {
		reply(w, http.StatusServiceUnavailable, failure{reason(err)})
		return
	}
	report.send(w, r, typeJSON)
}

func (c *healthCache) get(ctx context.Context, source Source, now func() time.Time) (body, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	start := now()
	if start.Before(c.expires) {
		return c.report, c.err
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), api.AnswerTime) // other viewers wait for it
	defer cancel()
	var s health.Snapshot
	if s, c.err = source.Snapshot(ctx); c.err == nil {
		report := healthReport{Findings: s.Findings(now()), Nodes: map[id.Node]nodeDetails{}}
		for _, f := range s.Facts.Nodes {
			if f.Error == "" {
				report.Nodes[f.Node] = nodeDetails{f.Disks, f.Services}
			}
		}
		c.report = c.packer.pack(encode(report))
	}
	took := now().Sub(start) // viewers who have waited for this report share it
	c.expires = start.Add(max(took+period, time.Duration(len(s.Facts.Nodes))*healthTimePerNode))
	return c.report, c.err
}
