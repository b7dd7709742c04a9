// Package control serves the cluster and registry methods on the local socket, which `cluster`, `clusternode_*` and
// `clreg` call. Their types are in internal/api.
//
// Any user may read, except for keys that hold secrets; only root may make changes. Every call returns within
// api.AnswerTime. A stream ends when its reader disconnects.
//
// The only goroutine, Orders.Run, executes shutdown requests for this node. The package keeps no state: the requests
// are stored in the registry.
package control

import (
	"context"

	"ssi/cluster"
	"ssi/cluster/registry"
	"ssi/internal/api"
	"ssi/internal/id"
)

// Control is the methods of one node.
type Control struct {
	Cluster *cluster.Cluster
	// Loads asks the nodes for their load, in hundredths of a CPU; those that do
	// not answer are left out. It must end with ctx.
	Loads func(ctx context.Context) map[id.Node]int
	// Reports asks the nodes what they tell of their machines; those that do not
	// answer are left out. It must end with ctx.
	Reports func(ctx context.Context) map[id.Node]api.MachineReport
	// Strays is how often PIDs outside of this node's window were given out.
	Strays func() uint64
	// Time is what the clock of this node is worth. It must not wait.
	Time func() api.TimeStatus
	// Machines is the table of machines, as this node knows it. It must not wait.
	Machines func() []api.MachineInfo
}

// Register adds the methods to the server of the local socket.
func (c *Control) Register(s *api.Server) {
	for _, m := range c.methods() {
		s.Handle(m.name, api.Limited(m.root, m.f))
	}
	s.Handle(api.MethodClusterWatch, api.With(c.watch))
	s.Handle(api.MethodRegistryWatch, api.With(c.watchRegistry))
}

type method struct {
	name string
	root bool // only root may call it
	f    api.Handler
}

// methods is all that answer once.
func (c *Control) methods() []method {
	return []method{
		{api.MethodClusterStatus, false, api.Answers(c.status)},
		{api.MethodClusterHistory, false, api.Answers(c.history)},
		{api.MethodClusterSetState, true, api.Answers(c.setState)},
		{api.MethodClusterShutdown, true, api.Answers(c.shutdown)},
		{api.MethodClusterToken, true, api.Answers(c.token)},
		{api.MethodClusterRevoke, true, api.Answers(c.revoke)},
		{api.MethodClusterRotateCA, true, api.Answers(c.rotateCA)},
		{api.MethodClusterForce, true, api.Answers(c.force)},
		{api.MethodClusterRejoin, true, api.Answers(c.rejoin)},
		{api.MethodRegistryGet, false, api.Answers(c.get)},
		{api.MethodRegistryList, false, api.Answers(c.list)},
		{api.MethodRegistryPut, true, api.Answers(c.put)},
		{api.MethodRegistryCAS, true, api.Answers(c.cas)},
		{api.MethodRegistryDelete, true, api.Answers(c.del)},
		{api.MethodRegistryGrant, true, api.Answers(c.grant)},
		{api.MethodRegistryRenew, true, api.Answers(c.onLease(registry.EncodeRenew))},
		{api.MethodRegistryRevoke, true, api.Answers(c.onLease(registry.EncodeRevoke))},
	}
}
