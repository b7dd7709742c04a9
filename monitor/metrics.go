package monitor

import (
	"context"
	"io"
	"sync"

	"ssi/internal/api"
)

// scrape is all that metrics are made of.
type scrape struct {
	Overview
	loads api.Loads
	facts api.Facts
}

// Metrics writes those of the whole cluster in the text format of Prometheus. Nodes that do not answer are left out.
func (m *Monitor) Metrics(ctx context.Context, w io.Writer) error {
	var s scrape
	var wg sync.WaitGroup
	wg.Go(func() { s.Overview = m.Overview(ctx) })
	wg.Go(func() { s.loads, _ = ask[api.Loads](ctx, api.ProcessLoads, nil) }) // a fenced node has none
	wg.Go(func() { s.facts, _ = m.facts(ctx, struct{}{}) })
	measured, err := ask[*api.ClusterStatus](ctx, api.MethodClusterStatus, api.StatusParams{Measure: true})
	if wg.Wait(); err != nil {
		return err
	}
	s.Status = measured
	return s.write(w)
}

func (s scrape) write(w io.Writer) error {
	all := newSeries().with("cluster", s.Status.Name)
	clusterMetrics(all, s.Status)
	for _, n := range s.Status.Nodes {
		memberMetrics(all.with("node", n.Node), n)
	}
	for _, l := range s.loads.Loads {
		if l.Error == "" {
			loadMetrics(all.with("node", l.Node), l)
		}
	}
	for _, f := range s.facts.Nodes {
		factMetrics(all.with("node", f.Node), f)
	}
	storageMetrics(all, s.Storage)
	serviceMetrics(all, s.Services)
	portMetrics(all, s.Ports)
	return all.write(w)
}

func clusterMetrics(s series, c *api.ClusterStatus) {
	add(s.with("id", c.ID).with("profile", c.Profile), "cluster_info", 1, "What the cluster is.")
	add(s, "cluster_quorum", one(c.Quorum), "Whether it can decide, as far as the scraped node knows.")
	add(s, "cluster_serving", one(c.Serving), "Whether the scraped node has its lease.")
	add(s, "cluster_init_node", c.InitNode, "The node that holds init; 0 is none.")
	add(s, "cluster_init_term", c.InitTerm, "The term in which it took init.")
	add(s, "cluster_transitions_total", c.Transition, "Changes of the membership and of init.")
	add(s, "cluster_booting_machines", len(c.Booting), "Machines that boot, or wait for approval.")
}

func memberMetrics(s series, n api.NodeInfo) {
	add(s.with("name", n.Name).with("address", n.Addr).with("role", n.Role), "node_info", 1, "What the node is.")
	add(s, "node_up", one(n.State == api.Up), "Whether it is UP.")
	for _, state := range api.States() {
		add(s.with("state", state), "node_state", one(n.State == state), "Whether it is in the state.")
	}
	add(s, "node_transition_timestamp_seconds", n.Since.Unix(), "When it came into its state.")
	if n.ClockOffset != nil {
		add(s, "node_clock_offset_seconds", n.ClockOffset.Seconds(), "Its clock minus that of the scraped node.")
	}
	if n.Machine == nil {
		return
	}
	for _, l := range n.Machine.Links {
		s := s.with("link", l.Name)
		add(s, "link_up", one(l.State == "up"), "Whether the link is up and has a carrier.")
		add(s, "link_speed_bytes", l.Speed*1e6/8, "Its speed for a second; 0 is not known.")
		add(s, "link_errors_total", l.Errors, "Frames with an error.")
		add(s, "link_dropped_total", l.Dropped, "Frames for which there was no room.")
		add(s, "link_carrier_losses_total", l.Losses, "Losses of the carrier.")
	}
	problems := 0
	for _, p := range n.Machine.Parts {
		problems += one(p.Wrong != "")
		add(s.with("part", p.Name), "part_problem", one(p.Wrong != ""), "Whether ssi status tells of the part.")
	}
	add(s, "node_problems", problems, "Parts of the node of which ssi status tells.")
	if b := n.Machine.Boot; b != nil {
		add(s, "node_boot_duration_seconds", b.Took.Seconds(), "From the start of its kernel to that of its roles.")
	}
}

func loadMetrics(s series, l api.Load) {
	add(s, "node_load_ratio", float64(l.Value)/100, "Its load; at 1 every CPU is busy.")
	for i, over := range []string{"1m", "5m", "15m"} {
		add(s.with("over", over), "node_load_average", l.Average[i], "As in /proc/loadavg.")
	}
	add(s, "node_cpus", l.CPUs, "CPUs that it can use.")
	add(s, "node_cpu_seconds_total", float64(l.CPUTotal)/1000, "Time of all its CPUs.")
	add(s, "node_cpu_idle_seconds_total", float64(l.CPUIdle)/1000, "The part of that in which they were idle.")
	add(s, "node_cpu_pressure_ratio", float64(l.CPUPressure)/100, "Share of 10 s in which a task waited for a CPU.")
	add(s, "node_memory_pressure_ratio", float64(l.MemPressure)/100, "The same for memory.")
	add(s, "node_tasks", l.Tasks, "Threads of all its processes.")
	add(s, "node_running_tasks", l.Running, "Those that are runnable.")
	add(s, "node_memory_bytes", l.MemTotal, "Its memory.")
	add(s, "node_memory_available_bytes", l.MemAvailable, "What programs can get without swapping.")
	add(s, "node_swap_bytes", l.SwapTotal, "Its swap.")
	add(s, "node_swap_free_bytes", l.SwapFree, "What is free of that.")
	add(s, "node_uptime_seconds", l.Uptime/1000, "Time since its kernel started.")
	add(s, "node_levelling", one(l.Levelling != nil && *l.Levelling), "Whether load levelling is on.")
}

func factMetrics(s series, f api.NodeFacts) {
	if add(s, "node_answers", one(f.Error == ""), "Whether it has answered this scrape."); f.Error != "" {
		return
	}
	add(s.with("version", f.Program.Version).with("kernel", f.Kernel).with("rack", f.Rack), "node_build_info", 1,
		"What it runs, and where.")
	add(s, "node_roles_behind", len(f.Program.Behind), "Roles that have not yet followed an upgrade.")
	add(s, "time_stratum", f.Time.Stratum, "Of its clock; 16 is not synchronised.")
	add(s, "time_offset_seconds", f.Time.Offset.Seconds(), "Its source of time minus its clock.")
	add(s, "time_dispersion_seconds", f.Time.Dispersion.Seconds(), "Bound of the error of its clock.")
	for _, c := range f.Certificates {
		add(s.with("use", c.Use), "certificate_end_timestamp_seconds", c.Ends.Unix(), "When the certificate ends.")
	}
	for _, d := range f.Disks {
		s := s.with("dir", d.Dir)
		add(s, "disk_bytes", d.Bytes, "Size of the file system.")
		add(s, "disk_free_bytes", d.FreeBytes, "What users can still write to it.")
		add(s, "disk_inodes", d.Inodes, "Files that it can have; 0 is any number.")
		add(s, "disk_free_inodes", d.FreeInodes, "Files that can still be made.")
	}
	for _, m := range f.CFS {
		cfsMetrics(s.with("dir", m.Dir).with("name", m.Name), m)
	}
}

func cfsMetrics(s series, m api.CFSMount) {
	add(s, "cfs_server_node", m.Node, "The node that serves the file system.")
	add(s, "cfs_connected", one(m.Connected), "Whether the client has a connection to that.")
	add(s, "cfs_waiting_seconds", m.Waiting.Seconds(), "The longest wait for the server now.")
	add(s, "cfs_requests_total", m.Requests, "Requests of the kernel.")
	add(s, "cfs_hits_total", m.Hits, "Those that were answered without the server.")
	add(s, "cfs_messages_total", m.Messages, "Messages to the server.")
	add(s, "cfs_read_bytes_total", m.BytesRead, "Read from the server.")
	add(s, "cfs_written_bytes_total", m.BytesWritten, "Written to the server.")
	add(s, "cfs_revokes_total", m.Revokes, "Tokens that the server has taken back.")
	add(s, "cfs_evictions_total", m.Evictions, "Sessions that the server has ended.")
	add(s, "cfs_events_lost_total", m.EventsLost, "Changes that watchers may have missed.")
	add(s, "cfs_passthrough_opens_total", m.Passed, "Opens whose data do not pass the client.")
	add(s, "cfs_inodes", m.Inodes, "Files that the client knows.")
	add(s, "cfs_tokens", m.Tokens, "Tokens that it has.")
	add(s, "cfs_journal_bytes", m.Journal, "What the disk of the server does not have yet.")
	if m.Server == nil {
		return
	}
	add(s, "cfs_server_recovering", one(m.Server.Recovering), "Whether it waits for the clients of the last one.")
	add(s, "cfs_server_inodes", m.Server.Inodes, "Files of which clients have tokens.")
	add(s, "cfs_server_orphans", m.Server.Orphans, "Files without a name that are open.")
	for _, c := range m.Server.Clients {
		s := s.with("client", c.Node)
		add(s, "cfs_server_locks", c.Locks, "Locks that the client holds.")
		add(s, "cfs_server_requests_total", c.Requests, "Requests of the client.")
	}
}

func storageMetrics(s series, all Storage) {
	for _, m := range all.Mounts {
		s := s.with("dir", m.Dir).with("kind", m.Kind)
		add(s, "mount_node", m.Node, "The node that serves the file system, or has mounted it for all.")
		add(s, "mount_takeover", one(m.Shared.Reserved()), "Whether another node can take it over.")
	}
	for _, m := range all.Mirrors {
		s := s.with("dir", m.Dir)
		add(s, "mirror_primary_node", m.Primary, "The node that may write to the mirror.")
		add(s, "mirror_resync_ratio", float64(m.Resync)/100, "How far a resync is; 0 without one.")
		for _, leg := range m.Legs {
			add(s.with("node", leg.Node), "mirror_leg_good", one(m.Good(leg.Node)), "Whether it can be served.")
		}
	}
}

func serviceMetrics(s series, all api.ServiceState) {
	for name := range all.Units {
		s := s.with("service", name)
		add(s, "service_nodes", len(all.Held[name]), "Nodes on which the service is placed.")
		for _, n := range all.Held[name] {
			why, tried := all.Started[name][n]
			add(s.with("node", n), "service_started", one(tried && why == ""), "Whether its start has succeeded.")
		}
	}
}

func portMetrics(s series, all Ports) {
	add(s, "director_node", all.Director, "The node that has the virtual addresses; 0 is none.")
	for _, p := range all.Servers {
		bound, _ := p.Bound.MarshalText() // never fails
		s := s.with("node", p.Node).with("proto", p.Proto).with("port", p.Port).with("bound", string(bound))
		add(s, "port_weight", p.Weight, "The share of new connections that the listener gets.")
		add(s, "port_failing", one(p.Failing), "Whether it fails its check.")
		add(s, "port_active_connections", p.Active, "Connections that it has.")
		add(s, "port_connections_total", p.Conns, "Connections that the director has passed to it.")
		add(s, "port_received_bytes_total", p.InBytes, "From clients.")
		add(s, "port_sent_bytes_total", p.OutBytes, "To clients, where that passes the director.")
	}
}
