package api

// Methods of the role iod, at its own socket; for everybody.
const (
	MethodSysVFile = "ssi.ipc.SysVFile" // SysVFile → SysVFile
	MethodShmFiles = "ssi.ipc.ShmFiles" // nothing → ShmFiles
)

// SysVFile is a file of /proc/sysvipc, with the objects of all nodes.
type SysVFile struct {
	Name string `json:"name"` // sem, msg or shm
	Text string `json:"text,omitempty"`
}

// ShmFiles is the files in /dev/shm of a node that all nodes see.
type ShmFiles struct {
	Files []ShmFile `json:"files"`
}

// ShmFile is one of them.
type ShmFile struct {
	Name   string `json:"name"`
	Size   uint64 `json:"size"` // bytes
	UID    uint32 `json:"uid"`
	Mode   uint32 `json:"mode"`   // permissions
	Object string `json:"object"` // its name in SharedMemory
}
