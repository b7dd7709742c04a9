package monitor

import (
	"context"
	"io"
	"sync"
	"time"

	"ssi/internal/api"
	"ssi/monitor/health"
)

// scrape is all that metrics are made of.
type scrape struct {
	Overview
	loads    api.Loads
	facts    api.Facts
	findings []health.Finding
}

// Metrics writes those of the whole cluster in the text format of Prometheus. Nodes that do not answer are left out.
func (m *Monitor) Metrics(ctx context.Context, w io.Writer) error {
	var s scrape
	var wg sync.WaitGroup
	wg.Go(func() { s.Overview = m.Overview(ctx) })
	snapshot, err := m.examine(ctx)
	if wg.Wait(); err != nil {
		return err
	}
	s.Status, s.loads, s.facts = snapshot.Status, snapshot.Loads, snapshot.Facts
	s.findings = snapshot.Findings(time.Now())
	return s.write(w)
}

func (s scrape) write(w io.Writer) error {
	all := newSeries().with("cluster", s.Status.Name)
	clusterMetrics(all, s.Status)
	healthMetrics(all, s.findings)
	// A fenced node omits its outdated view of the cluster, because queries take the maximum over all scraped nodes.
	current := s.Status.Serving
	for _, n := range s.Status.Nodes {
		if current || n.Node == s.Status.Self {
			memberMetrics(all.with("node", n.Node), n, current)
		}
	}
	for _, l := range s.loads.Loads {
		if l.Error == "" {
			loadMetrics(all.with("node", l.Node), l)
		}
	}
	for _, f := range s.facts.Nodes {
		factMetrics(all.with("node", f.Node), f)
	}
	if current {
		storageMetrics(all, s.Storage)
		serviceMetrics(all, s.Services)
		portMetrics(all, s.Ports)
	}
	return all.write(w)
}

func healthMetrics(s series, findings []health.Finding) {
	levels, groups := map[health.Level]int{}, map[health.Finding]int{}
	for _, f := range findings {
		levels[f.Level]++
		groups[health.Finding{Level: f.Level, Check: f.Check, Node: f.Node}]++
	}
	for _, level := range health.Levels() {
		add(s.with("level", level), "health_findings", levels[level], "Findings of ssi status at this level.")
	}
	for f, count := range groups {
		add(s.with("level", f.Level).with("check", f.Check).with("node", f.Node), "health_check_findings", count,
			"Findings of ssi status by check and node; absent if there are none. Node 0 is the cluster.")
	}
}

func clusterMetrics(s series, c *api.ClusterStatus) {
	add(s.with("id", c.ID).with("profile", c.Profile), "cluster_info", 1, "Cluster identity and timing profile.")
	add(s, "cluster_quorum", one(c.Quorum), "Whether the cluster has a quorum, as seen by the scraped node.")
	add(s, "cluster_serving", one(c.Serving), "Whether the scraped node has its lease.")
	add(s, "cluster_init_node", c.InitNode, "Node number of the leader; 0 if there is none.")
	add(s, "cluster_init_term", c.InitTerm, "Term in which the leader was elected.")
	add(s, "cluster_transitions_total", c.Transition, "Membership and leader changes.")
	add(s, "cluster_booting_machines", len(c.Booting), "Machines that are booting or waiting for approval.")
}

func memberMetrics(s series, n api.NodeInfo, current bool) {
	add(s.with("name", n.Name).with("address", n.Addr).with("role", n.Role), "node_info", 1,
		"Node name, address and consensus role.")
	add(s, "node_up", one(current && n.State == api.Up), "Whether the node is UP.")
	for _, state := range api.States() {
		add(s.with("state", state), "node_state", one(current && n.State == state),
			"Whether the node is in this state.")
	}
	add(s, "node_transition_timestamp_seconds", n.Since.Unix(), "Time of the node's last state change.")
	if n.ClockOffset != nil {
		add(s, "node_clock_offset_seconds", n.ClockOffset.Seconds(), "Clock offset from the scraped node.")
	}
	if n.Machine == nil {
		return
	}
	for _, l := range n.Machine.Links {
		s := s.with("link", l.Name)
		add(s, "link_up", one(l.State == "up"), "Whether the link is up and has a carrier.")
		add(s, "link_speed_bytes", l.Speed*1e6/8, "Link speed in bytes per second; 0 if unknown.")
		add(s, "link_errors_total", l.Errors, "Frames with an error.")
		add(s, "link_dropped_total", l.Dropped, "Frames dropped for lack of buffer space.")
		add(s, "link_carrier_losses_total", l.Losses, "Carrier losses.")
	}
	problems := 0
	for _, p := range n.Machine.Parts {
		problems += one(p.Wrong != "")
		add(s.with("part", p.Name), "part_problem", one(p.Wrong != ""), "Whether the subsystem reports a problem.")
	}
	add(s, "node_problems", problems, "Subsystems of the node that report a problem.")
	if b := n.Machine.Boot; b != nil {
		add(s, "node_boot_duration_seconds", b.Took.Seconds(), "Time from kernel start to daemon start.")
	}
}

func loadMetrics(s series, l api.Load) {
	add(s, "node_load_ratio", float64(l.Value)/100, "Node load; 1 means that every CPU is busy.")
	for i, over := range []string{"1m", "5m", "15m"} {
		add(s.with("over", over), "node_load_average", l.Average[i], "Load average, as in /proc/loadavg.")
	}
	add(s, "node_cpus", l.CPUs, "CPUs available to the node.")
	add(s, "node_cpu_seconds_total", float64(l.CPUTotal)/1000, "Total time of all CPUs.")
	add(s, "node_cpu_idle_seconds_total", float64(l.CPUIdle)/1000, "Idle time of all CPUs.")
	add(s, "node_cpu_pressure_ratio", float64(l.CPUPressure)/100, "Share of 10 s in which a task waited for a CPU.")
	add(s, "node_memory_pressure_ratio", float64(l.MemPressure)/100,
		"Share of 10 s in which a task waited for memory.")
	add(s, "node_tasks", l.Tasks, "Threads on the node.")
	add(s, "node_running_tasks", l.Running, "Runnable threads on the node.")
	add(s, "node_memory_bytes", l.MemTotal, "Total memory.")
	add(s, "node_memory_available_bytes", l.MemAvailable, "Memory available without swapping.")
	add(s, "node_swap_bytes", l.SwapTotal, "Total swap space.")
	add(s, "node_swap_free_bytes", l.SwapFree, "Free swap space.")
	add(s, "node_uptime_seconds", l.Uptime/1000, "Time since the node booted.")
	add(s, "node_levelling", one(l.Levelling != nil && *l.Levelling), "Whether load levelling is on.")
}

func factMetrics(s series, f api.NodeFacts) {
	if add(s, "node_answers", one(f.Error == ""), "Whether the node answered this scrape."); f.Error != "" {
		return
	}
	add(s.with("version", f.Program.Version).with("kernel", f.Kernel).with("rack", f.Rack), "node_build_info", 1,
		"Software versions and location of the node.")
	add(s, "node_roles_behind", len(f.Program.Behind), "Daemons that still run an earlier version.")
	add(s, "time_stratum", f.Time.Stratum, "NTP stratum; 16 means not synchronised.")
	add(s, "time_offset_seconds", f.Time.Offset.Seconds(), "Time source minus the node's clock.")
	add(s, "time_dispersion_seconds", f.Time.Dispersion.Seconds(), "Upper bound on the clock error.")
	for _, c := range f.Certificates {
		add(s.with("use", c.Use), "certificate_end_timestamp_seconds", c.Ends.Unix(), "Certificate expiry time.")
	}
	for _, d := range f.Disks {
		s := s.with("dir", d.Dir)
		add(s, "disk_bytes", d.Bytes, "Size of the file system.")
		add(s, "disk_free_bytes", d.FreeBytes, "Space available to users.")
		add(s, "disk_inodes", d.Inodes, "Total inodes; 0 means no limit.")
		add(s, "disk_free_inodes", d.FreeInodes, "Free inodes.")
	}
	for _, m := range f.CFS {
		cfsMetrics(s.with("dir", m.Dir).with("name", m.Name), m)
	}
}

func cfsMetrics(s series, m api.CFSMount) {
	add(s, "cfs_server_node", m.Node, "The node that serves the file system.")
	add(s, "cfs_connected", one(m.Connected), "Whether the client is connected to the server.")
	add(s, "cfs_waiting_seconds", m.Waiting.Seconds(), "The longest wait for the server now.")
	add(s, "cfs_requests_total", m.Requests, "Requests from the kernel.")
	add(s, "cfs_hits_total", m.Hits, "Requests answered without the server.")
	add(s, "cfs_messages_total", m.Messages, "Messages to the server.")
	add(s, "cfs_read_bytes_total", m.BytesRead, "Bytes read from the server.")
	add(s, "cfs_written_bytes_total", m.BytesWritten, "Bytes written to the server.")
	add(s, "cfs_revokes_total", m.Revokes, "Tokens revoked by the server.")
	add(s, "cfs_evictions_total", m.Evictions, "Sessions that the server has ended.")
	add(s, "cfs_events_lost_total", m.EventsLost, "Changes that watchers may have missed.")
	add(s, "cfs_passthrough_opens_total", m.Passed, "Opens whose I/O bypasses the client.")
	add(s, "cfs_inodes", m.Inodes, "Inodes cached by the client.")
	add(s, "cfs_tokens", m.Tokens, "Tokens held by the client.")
	add(s, "cfs_journal_bytes", m.Journal, "Bytes not yet on the server's disk.")
	if m.Server == nil {
		return
	}
	add(s, "cfs_server_recovering", one(m.Server.Recovering),
		"Whether the server is waiting for clients to reconnect.")
	add(s, "cfs_server_inodes", m.Server.Inodes, "Inodes for which clients hold tokens.")
	add(s, "cfs_server_orphans", m.Server.Orphans, "Unlinked files that are still open.")
	for _, c := range m.Server.Clients {
		s := s.with("client", c.Node)
		add(s, "cfs_server_locks", c.Locks, "Locks that the client holds.")
		add(s, "cfs_server_requests_total", c.Requests, "Requests from the client.")
	}
}

func storageMetrics(s series, all Storage) {
	for _, m := range all.Mounts {
		s := s.with("dir", m.Dir).with("kind", m.Kind)
		add(s, "mount_node", m.Node, "The node that serves the file system, or has mounted it for all.")
		add(s, "mount_takeover", one(m.Shared.Reserved()), "Whether another node can take over the file system.")
	}
	for _, m := range all.Mirrors {
		s := s.with("dir", m.Dir)
		add(s, "mirror_primary_node", m.Primary, "The node that may write to the mirror.")
		add(s, "mirror_resync_ratio", float64(m.Resync)/100, "Resync progress; 0 if none is running.")
		for _, leg := range m.Legs {
			add(s.with("node", leg.Node), "mirror_leg_good", one(m.Good(leg.Node)),
				"Whether the mirror leg can be served.")
		}
	}
}

func serviceMetrics(s series, all api.ServiceState) {
	for _, f := range all.Failures {
		add(s.with("service", f.Service).with("node", f.Node), "service_failures", f.Count,
			"Failures of the service on the node since the last hour without one.")
	}
	for name := range all.Units {
		s := s.with("service", name)
		add(s, "service_nodes", len(all.Held[name]), "Nodes on which the service is placed.")
		for _, n := range all.Held[name] {
			why, tried := all.Started[name][n]
			add(s.with("node", n), "service_started", one(tried && why == ""),
				"Whether the service started successfully.")
		}
	}
}

func portMetrics(s series, all Ports) {
	add(s, "director_node", all.Director, "The node that has the virtual addresses; 0 is none.")
	for _, p := range all.Servers {
		bound, _ := p.Bound.MarshalText() // never fails
		s := s.with("node", p.Node).with("proto", p.Proto).with("port", p.Port).with("bound", string(bound))
		add(s, "port_weight", p.Weight, "The share of new connections that the listener gets.")
		add(s, "port_failing", one(p.Failing), "Whether the listener fails its health check.")
		add(s, "port_active_connections", p.Active, "Open connections of the listener.")
		add(s, "port_connections_total", p.Conns, "Connections forwarded to the listener.")
		add(s, "port_received_bytes_total", p.InBytes, "Bytes received from clients.")
		add(s, "port_sent_bytes_total", p.OutBytes, "Bytes sent to clients through the director.")
	}
}
