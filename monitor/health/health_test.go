package health

import (
	"fmt"
	"regexp"
	"testing"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
)

func TestFindings(t *testing.T) {
	now := time.Now()
	type facts = []api.NodeFacts
	for want, change := range map[string]func(*api.ClusterStatus, facts){
		"": func(_ *api.ClusterStatus, f facts) {
			f[1].Time.Refused = "no server answers" // ssi does not set this clock
			f[1].Services = []api.ServiceStatus{{Name: "stopped", Active: "failed", Monitored: true}}
		},
		"warning n3: broken\n": func(s *api.ClusterStatus, f facts) { // busy nodes answer only the more patient query
			s.Nodes[1].Machine, f[1].Faults = nil, Faults(api.MachineReport{Parts: []api.PartInfo{{Does: "works"}}})
			s.Nodes[2].Machine, f[2].Faults = nil, Faults(api.MachineReport{Parts: []api.PartInfo{{Wrong: "broken"}}})
		},
		"warning n2: service db has failed\n": func(_ *api.ClusterStatus, f facts) {
			f[1].Services = []api.ServiceStatus{{Name: "db", Active: "failed"}}
		},
		"warning n2: service db has exited\n": func(_ *api.ClusterStatus, f facts) {
			f[1].Services = []api.ServiceStatus{{Name: "db", Active: "inactive", Monitored: true, Exited: true}}
		},
		"warning n1: the network loses packets from node 2\nwarning n4: it is unreachable from node 2-3\n": func(_ *api.ClusterStatus, f facts) {
			f[1].Lossy, f[1].Unreachable, f[2].Unreachable = []id.Node{1, 4}, []id.Node{4}, []id.Node{4}
		},
		"warning n4 has been DOWN.*\n": func(s *api.ClusterStatus, f facts) {
			s.Nodes[3].State, f[3].Error, f[0].Unreachable = api.Down, "late", []id.Node{4}
		},
		"critical this node has no contact.*\n":                           func(s *api.ClusterStatus, f facts) { s.Serving, f[1].Error = false, "late" },
		"warning n2: it does not answer: the state of its subsystems.*\n": func(s *api.ClusterStatus, _ facts) { s.Nodes[1].Machine = nil },
		"critical the cluster has no quorum\nwarning n4 has been DOWN.*\n": func(s *api.ClusterStatus, _ facts) {
			s.Quorum, s.Nodes[3].State = false, api.Down
		},
		"critical n3: / is 99% full.*\nwarning n2: / has room for 5 more files\nnotice the kernels differ: 6 on 1,3-4; 7 on 2\n": func(_ *api.ClusterStatus, f facts) {
			f[1].Kernel, f[1].Disks[0].FreeInodes, f[2].Disks[0].FreeBytes = "7", 5, 1
		},
		"critical n2: its node certificate.*\nwarning n1: its node certificate.*\n": func(_ *api.ClusterStatus, f facts) {
			f[0].Certificates[0].Ends, f[1].Certificates[0].Ends = now.AddDate(0, 0, 20), now.AddDate(0, 0, -1)
		},
		"warning the clock of n2 is off by 2s\n":    func(s *api.ClusterStatus, _ facts) { s.Nodes[1].ClockOffset = new(2 * time.Second) },
		"warning rack 1 has 2 of 3 voters .1,3.*\n": func(_ *api.ClusterStatus, f facts) { f[2].Rack = "1" },
		"warning n2: it does not answer: late\n":    func(_ *api.ClusterStatus, f facts) { f[1] = api.NodeFacts{Node: 2, Error: "late"} },
	} {
		e := Snapshot{Status: &api.ClusterStatus{Serving: true, Quorum: true}}
		for n := id.Node(1); n <= 4; n++ {
			e.Status.Nodes = append(e.Status.Nodes, api.NodeInfo{Node: n, Name: "n" + n.String(), State: api.Up, Role: api.RoleVoter,
				Machine: &api.MachineReport{}})
			e.Facts.Nodes = append(e.Facts.Nodes, api.NodeFacts{Node: n, Kernel: "6", Rack: (n % 3).String(),
				Disks:        []api.DiskUse{{Dir: "/", Bytes: 100, FreeBytes: 10, Inodes: 100, FreeInodes: 10}},
				Certificates: []api.Certificate{{Use: api.CertificateNode, Ends: now.AddDate(0, 2, 0)}}})
		}
		e.Status.Nodes[3].Role = api.RoleClient
		change(e.Status, e.Facts.Nodes)
		got := ""
		for _, f := range e.Findings(now) {
			got += fmt.Sprintln(f.Level, f.What)
		}
		if !regexp.MustCompile("^" + want + "$").MatchString(got) {
			t.Errorf("got\n%swant\n%s", got, want)
		}
	}
}

// TestAdviceDuringRound: an undrain of the node that a rolling reboot works on would stop the round.
func TestAdviceDuringRound(t *testing.T) {
	for _, test := range []struct {
		state   api.State
		stopped bool
		want    string
	}{
		{api.Shutdown, false,
			`warning n2 .*\| wait for the rolling reboot\nnotice .* at node 2 \(1 of 3\).*--resume.*\n`},
		{api.Down, false, `warning n2 .*\| wait for the rolling reboot\nnotice .*\n`},
		{api.Shutdown, true, `warning n2 .*\| resume or cancel the rolling reboot first\n`},
		{api.Down, true, `warning n2 .*\| switch it on.*\n`},
	} {
		s := Snapshot{Status: &api.ClusterStatus{Serving: true, Quorum: true,
			Nodes: []api.NodeInfo{{Node: 2, Name: "n2", State: test.state}}}}
		s.Facts.Round = &api.RoundProgress{Node: 2, Total: 3, Drains: true, Stopped: test.stopped}
		got := ""
		for _, f := range s.Findings(time.Now()) {
			got += fmt.Sprintln(f.Level, f.What, "|", f.Todo)
		}
		if !regexp.MustCompile("^" + test.want + "$").MatchString(got) {
			t.Errorf("got\n%swant\n%s", got, test.want)
		}
	}
}
