package api

import (
	"time"

	"ssi/internal/id"
)

// KeyServices is the key of the registry that has ServiceState, as JSON.
const KeyServices = "/sys/services"

// MethodServiceMove has a service run on another node: ServiceMoveParams → nothing.
const MethodServiceMove = "ssi.service.Move"

// MethodServiceRequest records that systemctl stops or starts placed units: ServiceRequestParams → nothing.
const MethodServiceRequest = "ssi.service.Request"

// LocalUnitsEnv set to 1 makes systemctl act only on this node's instance of a unit that has several.
const LocalUnitsEnv = "SSI_LOCALUNITS"

// ServiceOthers stands for all services of the shared root that have no place of their own.
const ServiceOthers = "@others"

// ServiceUnit is a service that the cluster places, and what starts it (its socket, its timer).
type ServiceUnit struct {
	Place   string `json:"place"`             // as service.ParsePlace reads it
	Address string `json:"address,omitempty"` // that it has, as 10.0.0.50/24
	Data    string `json:"data,omitempty"`    // directory that must be mounted
	From    string `json:"from,omitempty"`    // file that says so
}

// ServiceState is where services run. Names are those of units without their kind.
type ServiceState struct {
	Stamp string                 `json:"stamp"` // of the unit files from which Units was read
	Units map[string]ServiceUnit `json:"units"`
	Nodes []id.Node              `json:"nodes"` // that run services which the cluster places, by number
	Held  map[string][]id.Node   `json:"held"`  // nodes where a service may run now
	Moved map[string]id.Node     `json:"moved"` // where somebody moved one to
	// Started is what came of the start of a service on those of Held that have tried: why it failed, or "".
	Started map[string]map[id.Node]string `json:"started,omitempty"`
	// Lives has the incarnation in which each node has last updated Started, which outlasts a blackout.
	Lives map[id.Node]id.Incarnation `json:"lives,omitempty"`
	// Own is what the unit files of nodes say that have a root of their own: each can run what it agrees with Units
	// about.
	Own map[id.Node]map[string]ServiceUnit `json:"own,omitempty"`
	// Failures has one record for each service and node with a recent failure, oldest first.
	Failures []ServiceFailure `json:"failures,omitempty"`
	// Follows names, for each service that is placed because of a dependency, the service that it moves with.
	Follows map[string]string `json:"follows,omitempty"`
	// Stopped has the time at which systemctl stopped a unit, such as "db.service". No node starts these units.
	Stopped map[string]time.Time `json:"stopped,omitempty"`
	// Resume has the units that a node has stopped for a move. The next node starts them even if they are not enabled.
	Resume []string `json:"resume,omitempty"`
}

// ServiceFailure describes the recent failures of a service on one node.
type ServiceFailure struct {
	Service string    `json:"service"`
	Node    id.Node   `json:"node"`
	Count   int       `json:"count"`
	Last    time.Time `json:"last"`
	Cause   string    `json:"cause"`              // of the last failure
	MovedTo id.Node   `json:"moved_to,omitempty"` // where the last failure made the service move
}

// FailureOn returns the record of a service on a node, or the zero value.
func (s *ServiceState) FailureOn(service string, n id.Node) ServiceFailure {
	for _, f := range s.Failures {
		if f.Service == service && f.Node == n {
			return f
		}
	}
	return ServiceFailure{}
}

// ServiceMoveParams says where a service is to run.
type ServiceMoveParams struct {
	Service string  `json:"service"`
	Node    id.Node `json:"node"` // 0: where its place says
}

// ServiceRequestParams names units, with their kind.
type ServiceRequestParams struct {
	Stop  []string `json:"stop,omitempty"`
	Start []string `json:"start,omitempty"`
}
