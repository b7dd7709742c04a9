package applet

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
		"": func(*api.ClusterStatus, facts) {},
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
		e := examination{Status: &api.ClusterStatus{Serving: true, Quorum: true}}
		for n := id.Node(1); n <= 4; n++ {
			e.Status.Nodes = append(e.Status.Nodes, api.NodeInfo{Node: n, Name: "n" + n.String(), State: api.Up, Role: api.RoleVoter})
			e.Facts.Nodes = append(e.Facts.Nodes, api.NodeFacts{Node: n, Kernel: "6", Rack: (n % 3).String(),
				Disks:        []api.DiskUse{{Dir: "/", Bytes: 100, FreeBytes: 10, Inodes: 100, FreeInodes: 10}},
				Certificates: []api.Certificate{{Use: api.CertificateNode, Ends: now.AddDate(0, 2, 0)}}})
		}
		e.Status.Nodes[3].Role = api.RoleClient
		change(e.Status, e.Facts.Nodes)
		got := ""
		for _, f := range e.findings(now) {
			got += fmt.Sprintln(f.Level, f.What)
		}
		if !regexp.MustCompile("^" + want + "$").MatchString(got) {
			t.Errorf("got\n%swant\n%s", got, want)
		}
	}
}
