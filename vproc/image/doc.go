// Package image turns a process that stands still into a stream of bytes, and the stream into that process again.
//
// Take describes a process that package inject has seized, and changes nothing of it; what cannot be described is
// refused there, by its name. Snapshot.Write writes the description and the memory. ReadHead reads the former, Prepare
// looks whether this machine can have it, and Restorer.Restore makes the process of one that runs sys.Idle as root and
// has its PID. Checkpoint and Restart do all that with a file.
//
// Each file of the package has both directions of one subject: memory, inodes, open files (kinds.go has an entry for
// each kind), signals, timers, threads, credentials, settings, CPU time, seccomp filters, cgroup limits. stream.go has
// the format, precopy.go the way to send memory before the process stops, postcopy.go what may come after it has gone
// on, and set.go what several processes have in common.
//
// Memory of hugetlbfs goes as unlinked files do; huge.go has what differs. cfs.go has that for the files of CFS,
// locks.go for their locks, and shared.go for memory that nodes share.
//
// Everything is for the thread that has seized the process. There are no goroutines; Commons has a lock.
//
// Limits: x86-64; maxChildren; maxHead bytes of description; maxTimer is the highest id of a
// timer. It needs the same vDSO, which means the same kernel, and a processor that has all features of the first.
//
// It must never restore what anybody but root has written: an image says which user the process is. It must never do
// as root what only the process has told, give it a file by its path alone, or leave out what it cannot describe.
package image
