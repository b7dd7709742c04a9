// Package cfs is the root file system that the machines of a cluster share.
//
// The node whose ssi.toml says root = "nfs" gives its own root to the others, by the kernel's NFS server
// (package nfsd), or names one on other servers (NFS, CephFS), and writes to the registry where it is. A machine whose
// root is in memory, as one that booted from the network, makes that the root of what users run there: logins, and
// programs that other nodes start. ssi itself stays in memory, so the machine is reached and can be mended when the
// root fails.
//
// With root = "cfs" the role cfs (package cfsd) serves it instead, and users of that node live in it by CFS as all
// others do (serveCFS); so it is with every disk that a node mounts for all (diskLook). The daemon tells the role what
// to run and which nodes are alive (Watch, Fence, Gone), and makes the mounts. The server of a disk that two nodes
// reach moves on command (move), in steps that the registry keeps (mover). One with persistent reservations is taken
// over when its server dies (takeover.go), and so is a mirror. The root can be such a disk (root_storage.go), to which
// the first machine copies its own once (root_copy.go).
//
// The root may also be a GFS2 on a disk that those machines share; package dlm does the locking and fencing for it.
//
// What must not be shared lies over the shared root, on each machine its own: by a table (places), and by mklocalfile
// (MakeLocal). What users of one node mount, all mount (enforce), and
// each its lines of /etc/fstab (mountLines); its disks they reach by an NFS server of its own
// (diskServer). The kernel gets modules from the shared root, too (offerModules).
//
// # Goroutines and locks
//
// Run serves the root or takes it. It begins another one that looks after the mounts, once users live in the shared
// root, and one for the tunnel between the nodes if that is needed; both end before it returns. Watch has
// one for the mover, and one that tells the role where servers have moved. Root.mu guards what Status, MountStatus and
// CFSStatus tell, opening.mu an error; both are leaves.
//
// # Limits
//
// maxHosts addresses of a server, maxMounts mounts for all nodes. What fails is tried again, with pauses of 30 s at
// most; a mount or the tunnel may take openTime. A move waits freeTime for the kernel to let go of a disk, and
// takeTime for its target.
//
// It must never touch a file of the shared root from outside of the users' mount namespace, where a server that is
// gone would hold up the node daemon, nor let anybody mount the root who is no node, nor write
// beneath a server of CFS, nor mount a disk that another machine may have mounted and can write to.
package cfs
