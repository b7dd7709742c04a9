package monitor

import (
	"context"
	"encoding/json"
	"net/netip"

	"ssi/internal/api"
	"ssi/internal/id"
)

const maxEvents, maxMirrors = 100, 256

// Overview is the cluster as this node sees it, also without a quorum.
type Overview struct {
	Status   *api.ClusterStatus
	Storage  Storage
	Services api.ServiceState
	Ports    Ports

	ServiceEvents []ServiceEvent
}

// Storage is what `ssi mounts` shows.
type Storage struct {
	Root    *api.RootInfo   `json:"root,omitempty"`
	Mounts  []api.MountInfo `json:"mounts,omitempty"` // without their options, which may have passwords
	Mirrors []api.Mirror    `json:"mirrors,omitempty"`
}

// Ports is what `ssi port` shows, and who has the virtual addresses.
type Ports struct {
	api.PortList
	Director  id.Node      `json:"director,omitempty"`
	Addresses []netip.Addr `json:"addresses,omitempty"`
}

// Overview makes one. What cannot be read is left out: its command says why.
func (m *Monitor) Overview(ctx context.Context) Overview {
	o, view := Overview{Status: m.c.Status()}, m.c.Cluster.Registry().Stale()
	for key, into := range map[string]any{api.KeyRoot: &o.Storage.Root, api.KeyMounts: &o.Storage.Mounts} {
		if e, err := view.Get(key); err == nil {
			_ = json.Unmarshal(e.Value, into)
		}
	}
	if o.Storage.Root != nil {
		o.Storage.Root.Storage = nil
	}
	for i := range o.Storage.Mounts {
		o.Storage.Mounts[i].Options = nil
	}
	o.Services = m.watchServices()
	o.Services.Own, o.ServiceEvents = nil, m.events.get()
	mirrors, _, _ := view.List(api.KeyMirrors, maxMirrors, "")
	o.Storage.Mirrors = make([]api.Mirror, len(mirrors))
	for i, e := range mirrors {
		_ = json.Unmarshal(e.Value, &o.Storage.Mirrors[i])
	}
	o.Ports.Director, o.Ports.Addresses = m.c.Director()
	if o.Status.Serving {
		ctx, cancel := context.WithTimeout(ctx, askTime)
		defer cancel()
		o.Ports.PortList, _ = ask[api.PortList](ctx, api.MethodPortList, nil)
	}
	return o
}

// Events is the last transitions; nil if the daemon does not answer.
func (m *Monitor) Events(ctx context.Context) []api.Transition {
	ctx, cancel := context.WithTimeout(ctx, askTime)
	defer cancel()
	h, _ := ask[api.HistoryReply](ctx, api.MethodClusterHistory, api.HistoryParams{Limit: maxEvents})
	return h.Transitions
}
