package call

// The names of the calls that must wait for the servers of the cluster file system. They have no Nr, because they are
// never sent to another node.
const (
	NameSync    = "sync"
	NameSyncfs  = "syncfs"
	NameUmount  = "umount"
	NameUmount2 = "umount2"
)

// Syncs returns sync(2) and syncfs(2).
func Syncs() []Call {
	return []Call{
		{Name: NameSync, X64: 162, I386: 36, Class: Always},
		{Name: NameSyncfs, X64: 306, I386: 344, Class: Always},
	}
}

// Unmounts returns umount(2) and umount2(2).
func Unmounts() []Call {
	return []Call{
		{Name: NameUmount, X64: -1, I386: 22, Class: Always},
		{Name: NameUmount2, X64: 166, I386: 52, Class: Always},
	}
}
