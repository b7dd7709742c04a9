package steer

import (
	"math"
	"os"
	"path/filepath"

	"ssi/internal/id"
	"ssi/internal/proc"
)

// A stored placeholder does not say which node has its socket, or whether that socket still exists. Config.HostsDir
// has a file for each node that may have one. When all these nodes have reported, the unclaimed routes are dropped.
//
// The methods of this file require Steering.mu.

const (
	// unknownHost is the node of a recovered route that has not been claimed.
	unknownHost id.Node = math.MaxUint16
	// awaitedReports is the number of reports that each host must send. One report can miss a socket.
	awaitedReports = 2
)

func (s *Steering) recordHost(node id.Node) {
	if s.c.HostsDir != "" {
		s.warnLost(os.WriteFile(filepath.Join(s.c.HostsDir, node.String()), nil, 0o600))
	}
}

// forgetHost removes the record of a node that has neither a tunnel nor sockets.
func (s *Steering) forgetHost(node id.Node) {
	if s.c.HostsDir == "" || s.ctx.Err() != nil || s.tunnels[node] != nil {
		return
	}
	for _, r := range s.routes {
		if r.node == node || r.node == unknownHost {
			return
		}
	}
	_ = os.Remove(filepath.Join(s.c.HostsDir, node.String())) // a leftover only delays the release of ports
}

// awaitHosts starts to wait for the reports of the recorded nodes.
func (s *Steering) awaitHosts() error {
	if err := os.MkdirAll(s.c.HostsDir, 0o700); err != nil {
		return err
	}
	hosts, err := proc.Numbers(s.c.HostsDir)
	s.awaited = map[id.Node]int{}
	for _, node := range hosts {
		s.awaited[id.Node(node)] = awaitedReports
		s.forgetHost(id.Node(node))
	}
	return err
}

// countReports notes that a node has sent n reports, or will never send them.
func (s *Steering) countReports(node id.Node, n int) {
	if left := s.awaited[node]; left > n {
		s.awaited[node] -= n
	} else if delete(s.awaited, node); left > 0 && len(s.awaited) == 0 {
		s.dropLost(unknownHost)
	}
}
