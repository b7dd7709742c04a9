package api

import "ssi/internal/id"

// MethodPages, of the role iod, tells of the shared memory that this node has in common with others: nothing →
// PagesReply. All may ask.
const MethodPages = "ssi.ipc.Pages"

// PagesReply is the answer to MethodPages.
type PagesReply struct {
	Objects []SharedMemory `json:"objects"`
}

// SharedMemory is an object as one node sees it. Rates are of the last few seconds.
type SharedMemory struct {
	Object    string    `json:"object"` // its name at home, such as "sysv/16777216"
	Home      id.Node   `json:"home"`
	Size      int64     `json:"size"`            // bytes
	Pages     int64     `json:"pages"`           // of 4,096 bytes, that are on this node
	Lost      int64     `json:"lost,omitempty"`  // pages; but for the death of the home, only that knows
	Nodes     []id.Node `json:"nodes,omitempty"` // the others that take part; only the home knows
	Handovers float64   `json:"handovers"`       // pages a second for which this node has waited
	Hottest   []HotPage `json:"hottest,omitempty"`
	PIDs      []int32   `json:"pids,omitempty"` // the processes of this node that have it mapped
}

// HotPage is one for which this node has waited more than once.
type HotPage struct {
	Offset    int64   `json:"offset"`    // bytes
	Handovers float64 `json:"handovers"` // a second
	PID       int32   `json:"pid"`       // who has waited last; 0: it has ended
}
