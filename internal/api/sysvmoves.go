package api

import (
	"fmt"

	"ssi/internal/id"
)

const (
	// MethodFetchSysV moves a System V object to a node: FetchSysV → the same, with Node; root. The local socket
	// forwards it to that node's iod, which also has the method.
	MethodFetchSysV = "ssi.ipc.FetchSysV"
	// MethodRecallSysV moves the objects that a node has created back to it: RecallSysV → nothing; root. It is
	// forwarded likewise. It fails if a semaphore set or message queue stays away; attached segments do so silently.
	MethodRecallSysV = "ssi.ipc.RecallSysV"
	// MethodCommitSegments completes the moves that were begun for a process: FetchSysV, of a PID → nothing; root.
	MethodCommitSegments = "ssi.ipc.CommitSegments"
	// SysVArriving and a PID name a file that exists while segments wait for MethodCommitSegments.
	SysVArriving = "/run/ssi/sysv.arriving."
)

// SegmentPrefix and an identifier are the name of a System V segment in HeldMemory.
const SegmentPrefix = "sysv/"

// FetchSysV asks a node to take over a System V object.
type FetchSysV struct {
	Node   id.Node `json:"node,omitempty"`
	From   id.Node `json:"from"`
	Kind   string  `json:"kind"` // see SysVObject
	ID     int32   `json:"id"`
	DryRun bool    `json:"dry_run,omitempty"`

	// Job has the processes that may have a segment attached. They must be frozen, unless this is a dry run.
	Job []int32 `json:"job,omitempty"`
	// PID is the frozen copy of one of them. If set, the move is completed by MethodCommitSegments, and aborted when
	// all such copies have exited.
	PID int32 `json:"pid,omitempty"`
}

// RecallSysV asks a node to take back its System V objects.
type RecallSysV struct {
	Node     id.Node `json:"node"`
	DryRun   bool    `json:"dry_run,omitempty"`
	Segments bool    `json:"segments,omitempty"` // not only semaphore sets and message queues
}

// Name returns the words for the object in Survey.Objects.
func (o SysVObject) Name() string {
	kinds := map[string]string{"sem": "semaphore set", "msg": "message queue", "shm": "shared memory segment"}
	return fmt.Sprintf("System V %s %d", kinds[o.Kind], o.ID)
}
