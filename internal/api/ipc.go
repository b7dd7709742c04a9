package api

// Methods of the role iod, at its own socket; for everybody.
const (
	MethodSysVFile = "ssi.ipc.SysVFile" // SysVFile → SysVFile
)

// SysVFile is a file of /proc/sysvipc, with the objects of all nodes.
type SysVFile struct {
	Name string `json:"name"` // sem, msg or shm
	Text string `json:"text,omitempty"`
}
