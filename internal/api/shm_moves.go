package api

import (
	"fmt"

	"ssi/internal/id"
	"ssi/internal/sys"
)

// These methods of iod give named files of /dev/shm another home node (decision 0113). Only root may call them.
const (
	// MethodReserveShm begins to watch the files that a frozen job uses and this node stores: ShmMove → []JobShmFile.
	MethodReserveShm = "ssi.ipc.ReserveShm"
	// MethodSealShm makes all users of the reserved files wait for MethodEndShm: ShmMove → nothing. The target must
	// have complete copies. The error is errno.Stale if a file has been used since its reservation.
	MethodSealShm = "ssi.ipc.SealShm"
	// MethodEndShm gives the names to the copies, or keeps the files here: ShmMove → nothing. Without a token, it
	// keeps the undecided files of all other callers.
	MethodEndShm = "ssi.ipc.EndShm"
	// MethodMoveShm moves a file that no process uses: ShmMove → nothing. The local socket forwards it to iod on
	// ShmMove.Node.
	MethodMoveShm = "ssi.ipc.MoveShm"
)

// ShmCopyAttribute is the extended attribute of a copy on the target. Its value is ShmCopyLabel.
const ShmCopyAttribute = "trusted.ssi.copy"

// ShmCopyLabel identifies the copy of a file in a move.
func ShmCopyLabel(token string, name []byte) []byte { return append([]byte(token+"/"), name...) }

// ShmMove has the parameters of those methods.
type ShmMove struct {
	Token  string  `json:"token,omitempty"`  // unique to the move; it has no slash
	PIDs   []int32 `json:"pids,omitempty"`   // the job, for MethodReserveShm
	To     id.Node `json:"to,omitempty"`     // for MethodSealShm and MethodMoveShm
	Commit bool    `json:"commit,omitempty"` // for MethodEndShm

	// These are for MethodMoveShm. In a dry run, the processes in PIDs may use the file.
	Node   id.Node `json:"node,omitempty"`
	Name   string  `json:"name,omitempty"`
	DryRun bool    `json:"dry_run,omitempty"`
}

// ListShm has the parameters of MethodShmFiles.
type ListShm struct {
	AllTypes bool `json:"all_types,omitempty"` // not only regular files
}

// ShmObject returns the words for a name in /dev/shm in Survey.Objects.
func ShmObject(name string) string { return fmt.Sprintf("file %q", "/dev/shm/"+name) }

// JobShmFile is a named file that all nodes see, and that a job has open or mapped on its home node.
type JobShmFile struct {
	IDs      [2]sys.FileID `json:"ids"` // in the users' mount, and in the tmpfs below it
	Name     []byte        `json:"name,omitempty"`
	Obstacle string        `json:"obstacle,omitempty"` // why it is not reserved
}
