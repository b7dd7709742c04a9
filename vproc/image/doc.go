// Package image dumps a frozen process to a byte stream and restores the process from that stream.
//
// Take describes a process seized by package inject, without modifying it. If a resource cannot be described, Take
// fails with an error that names the resource. Snapshot.Write writes the description and the memory. ReadHead reads
// the description, and Host.Prepare checks that this machine can restore it. Restorer.Restore rebuilds the process
// inside a process that has the required PID and runs sys.Idle as root. Checkpoint and Restart perform these steps
// with a file.
//
// NewHost, Host.Survey, Outline and Occupy do the work that need not wait until the process is frozen.
//
// Each source file implements both dump and restore for one resource: memory, inodes, open files (kinds.go has an
// entry per kind), signals, timers, threads, credentials, settings, CPU time, seccomp filters and cgroup limits. In
// addition:
//
//	stream.go       the stream format
//	others.go       which other processes have a file
//	precopy.go      memory sent before the process is frozen
//	postcopy.go     memory that may arrive after the process continues
//	set.go          resources shared by several processes
//	savedjob.go     checkpoints of several processes
//	names.go        the paths under which a restart finds files
//	savedshm.go     named files of /dev/shm in checkpoints
//	owner.go        the rights that a user needs to restart those; also access.go
//	template.go     pages that several processes share since fork(2); sharing.go finds them
//	template_*.go   those of them that are in file mappings
//	xsave.go        registers of another processor; also instructions.go, loader.go and vdso.go
//	vdsocopy.go     the vDSO of another kernel
//	huge.go         special cases for hugetlbfs memory, which is otherwise handled like unlinked files
//	aio.go          contexts of io_setup(2)
//	cfs.go          special cases for CFS files
//	locks.go        locks on CFS files
//	mappedlocks.go  locks that mappings hold
//	watchers.go     the pidfds that other processes have for a departing one
//	fileleases.go   leases of F_SETLEASE
//	inotify*.go     watches of inotify(7), and their unread events
//	modes.go        rare settings of threads, restored or refused; also numa.go, pkeys.go and keyrings.go
//	leader.go       a main thread that has exited
//	tables.go       descriptor tables that processes share; threadtables.go has those of single threads
//	unlinked.go     CFS files that have lost their names
//	directory.go    the working directory, and removed directories
//	kernelfiles.go  files of /proc and /sys, and descriptors of namespaces
//	special.go      symbolic links, device nodes and unlinked FIFOs
//	lowlevel.go     a job's raw, ping, netlink and packet sockets
//	writes.go       unsynced and failed writes to CFS files
//	shared.go       memory shared between nodes
//
// Calls for a frozen process must come from the thread that seized it. The package has no goroutines; Commons has a
// lock.
//
// Only x86-64 is supported. A process may have maxChildren children, a description of maxHead bytes, and timer IDs up
// to maxTimer. Restoring requires a CPU with all features of the previous one.
//
// The package must never restore an image that a non-root user could have changed, because the image determines the
// process's credentials. It must never act as root on information that only the process supplied, give the process a
// file identified only by its path, omit a resource that it cannot describe, or put state from before the freeze into
// a snapshot without proof that it is unchanged.
package image
