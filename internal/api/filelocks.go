package api

// MethodFileLocks is served by the cfs and iod daemons. It takes no parameters and returns FileLocks. Each lock of the
// cluster is reported by exactly one daemon on one node.
const MethodFileLocks = "ssi.locks.List"

// FileLocks is the result of MethodFileLocks.
type FileLocks struct {
	Locks []FileLock `json:"locks"`
}

// FileLock is a lock on a file of a shared file system, or a blocked request for one.
type FileLock struct {
	CFSLock
	// Mount is the mount point of the file system. Unlike the device number, it is the same on all nodes.
	Mount   string `json:"mount"`
	Inode   uint64 `json:"inode"`
	Waiting bool   `json:"waiting,omitempty"`
}

// MethodEnforceClaims returns when the holders of the locks in /dev/shm that are published as lost can no longer
// change files on CFS: nothing → nothing; root. The cfs daemon serves it.
const MethodEnforceClaims = "ssi.cfsd.EnforceClaims"
