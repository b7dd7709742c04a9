package api

import "ssi/internal/id"

// MethodPages of the role iod tells of the shared memory that this node has in common with others: nothing →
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

// Methods of the role iod for who moves a process that maps shared memory. They are for root.
const (
	// MethodHoldMapping tells which object a mapping is of, and keeps that: Mapping → HeldMemory, without a Name if it
	// is of none.
	MethodHoldMapping = "ssi.ipc.HoldMapping"
	// MethodHoldMemory has this node take part in an object: HeldMemory, of Home and Name → HeldMemory.
	MethodHoldMemory = "ssi.ipc.HoldMemory"
	// MethodServeMapping registers a mapping of its file, in a process that stands still: Mapping → nothing.
	MethodServeMapping = "ssi.ipc.ServeMapping"
	// MethodReleaseMemory ends what the first two have begun: HeldMemory → nothing.
	MethodReleaseMemory = "ssi.ipc.ReleaseMemory"
	// MethodShmAlias tells a path by which root of any node opens a file of /dev/shm, while that is open here: its
	// Device and Inode → string; "" if other nodes do not see it.
	MethodShmAlias = "ssi.ipc.ShmAlias"
	// MethodShareShm prepares such a file for MethodHoldMemory: its Device and Inode → HeldMemory, of Home and Name;
	// without a Name if this node stores it and other nodes cannot map it.
	MethodShareShm = "ssi.ipc.ShareShm"
)

// The name of the object for a file of /dev/shm, and its alias in that directory, are one of these and the same ID.
const (
	ShmPrefix      = "shm/"
	ShmAliasPrefix = ".ssi-moved."
)

// MemoryOfOthers begins the name of the file that a node has for the object of another one: proc_pid_maps(5).
const MemoryOfOthers = "/memfd:ssi-shared:"

// HeldMemory is an object that is kept for a move.
type HeldMemory struct {
	Home  id.Node `json:"home"`
	Name  string  `json:"name"`
	Token uint64  `json:"token,string"`
	PID   int     `json:"pid"` // the role, and its descriptor of the object's file
	FD    int     `json:"fd"`
}

// Mapping is one in a process.
type Mapping struct {
	PID   int    `json:"pid"`
	Start uint64 `json:"start"`
	// For MethodServeMapping.
	End     uint64 `json:"end"`
	Token   uint64 `json:"token,string"`
	Uffd    int    `json:"uffd"` // the process's descriptor of a new userfaultfd
	Private bool   `json:"private"`
}
