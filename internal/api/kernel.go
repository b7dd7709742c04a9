package api

import "ssi/internal/id"

// MethodKernelStatus tells which kernels a node uses, and can start an update. It is for root.
const MethodKernelStatus = "ssi.kernel.Status" // KernelParams → KernelStatus

// KernelParams names a node, and what it is to do first.
type KernelParams struct {
	Node   id.Node `json:"node"`
	Update bool    `json:"update,omitempty"` // compare the boot disk and the boot files with the shared root now
	Retry  bool    `json:"retry,omitempty"`  // also forget that a kernel has failed
}

// KernelStatus has the kernel releases of a node.
type KernelStatus struct {
	Running  string `json:"running"`
	Next     string `json:"next,omitempty"`     // at the next boot; empty if ssi does not choose it
	Fallback string `json:"fallback,omitempty"` // on the boot disk
	Diskless bool   `json:"diskless,omitempty"` // Next comes from the leader
	Busy     bool   `json:"busy,omitempty"`     // an update is due or in progress
	Error    string `json:"error,omitempty"`
}
