package api

const (
	// KeyShmScope is the registry key that says which new names in /dev/shm are shared. The default is ShmRegular.
	KeyShmScope = "/sys/shm/scope"
	// ShmAll shares all types of files.
	ShmAll = "all"
	// ShmRegular shares only regular files directly in /dev/shm.
	ShmRegular = "regular"
	// MethodSetShmScope is a method of the node daemon: ShmScope → nothing; root.
	MethodSetShmScope = "ssi.ipc.SetShmScope"
)

// ShmScope is a value for KeyShmScope.
type ShmScope struct {
	Scope string `json:"scope"`
}
