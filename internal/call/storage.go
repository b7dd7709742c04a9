package call

import "golang.org/x/sys/unix"

// The names of the calls that must wait for the servers of the cluster file system. They have no Nr, because they are
// never sent to another node.
const (
	NameSync     = "sync"
	NameSyncfs   = "syncfs"
	NameMount    = "mount"
	NameFsconfig = "fsconfig"
	NameUmount   = "umount"
	NameUmount2  = "umount2"
)

// FileSystem is the class of a mount(2) that neither binds a mount nor changes its propagation.
const FileSystem = Command + 1

// Syncs returns sync(2) and syncfs(2).
func Syncs() []Call {
	return []Call{
		{Name: NameSync, X64: 162, I386: 36, Class: Always},
		{Name: NameSyncfs, X64: 306, I386: 344, Class: Always},
	}
}

// Mounts returns the calls that create or reconfigure a file system.
func Mounts() []Call {
	const createExclusive = 8 // FSCONFIG_CMD_CREATE_EXCL
	return []Call{
		{Name: NameMount, X64: 165, I386: 21, Class: FileSystem},
		{Name: NameFsconfig, X64: 431, I386: 431, Class: Command, PID: 1,
			Commands: []uint32{unix.FSCONFIG_CMD_CREATE, unix.FSCONFIG_CMD_RECONFIGURE, createExclusive}},
	}
}

// Unmounts returns umount(2) and umount2(2).
func Unmounts() []Call {
	return []Call{
		{Name: NameUmount, X64: -1, I386: 22, Class: Always},
		{Name: NameUmount2, X64: 166, I386: 52, Class: Always},
	}
}
