package api

import (
	"time"

	"ssi/internal/id"
)

// Methods that tell about nodes.
const (
	MethodFacts   = "ssi.monitor.Facts"   // nothing → Facts
	MethodSupport = "ssi.monitor.Support" // SupportParams → SupportFiles; root
)

// Facts is those of all nodes that work, in the order of their numbers.
type Facts struct {
	Nodes    []NodeFacts      `json:"nodes"`
	Failures []ServiceFailure `json:"failures,omitempty"` // as in ServiceState
	Round    *RoundProgress   `json:"round,omitempty"`    // the rolling reboot, if one is in progress
}

// NodeFacts is what a node knows of itself beside its NodeInfo and Load. If Error is set, only Node and Earlier are
// valid.
type NodeFacts struct {
	Node    id.Node `json:"node"`
	Error   string  `json:"error,omitempty"`
	Earlier bool    `json:"earlier,omitempty"` // its version does not know the question

	Program      UpgradeStatus `json:"program"`
	Kernel       string        `json:"kernel"` // as uname -r
	Rack         string        `json:"rack,omitempty"`
	Time         TimeStatus    `json:"time"`
	Certificates []Certificate `json:"certificates,omitempty"`
	Disks        []DiskUse     `json:"disks,omitempty"`
	CFS          []CFSMount    `json:"cfs,omitempty"`

	Unreachable   []id.Node       `json:"unreachable,omitempty"`    // members that did not answer this node
	Lossy         []id.Node       `json:"lossy,omitempty"`          // peers to which it keeps losing packets
	Services      []ServiceStatus `json:"services,omitzero"`        // placed or failed ones; nil if unknown
	ServicesError string          `json:"services_error,omitempty"` // why Services is unknown
	Faults        *MachineReport  `json:"faults,omitempty"`         // the faulty items of its report; nil if unknown
}

// ServiceStatus is the state of a service on one node.
type ServiceStatus struct {
	Name      string `json:"name"`
	Active    string `json:"active"`              // systemd's ActiveState; failed also while a restart is pending
	Monitored bool   `json:"monitored,omitempty"` // the cluster recovers it and reports its failures
	Exited    bool   `json:"exited,omitempty"`    // it has ended without a failure, although nobody has stopped it
}

// Certificate is one that a node presents.
type Certificate struct {
	Use  string    `json:"use"` // CertificateNode or CertificateWeb
	Ends time.Time `json:"ends"`
}

// The uses of certificates.
const (
	CertificateNode = "node"
	CertificateWeb  = "web"
)

// DiskUse is how full a file system of a node is, as df(1) tells users.
type DiskUse struct {
	Dir        string `json:"dir"`
	Bytes      uint64 `json:"bytes"`
	FreeBytes  uint64 `json:"free_bytes"`
	Inodes     uint64 `json:"inodes"` // 0: it has no such limit
	FreeInodes uint64 `json:"free_inodes"`
}

// SupportParams names a node.
type SupportParams struct {
	Node id.Node `json:"node"`
}

// SupportFiles is its part of a support bundle: texts by their names.
type SupportFiles struct {
	Files map[string]string `json:"files"`
}
