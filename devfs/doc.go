// Package devfs implements /cluster/nodeN/dev, which gives access to the devices of other nodes. It is a subsystem of
// the iod daemon. Package remote opens a device on the node that owns it, package class defines the permitted
// operations, and this package presents it as a local device.
//
// # The device tree
//
// A FUSE file system at api.DevicesDir shows the /dev of every other node, cached for at most listTime (tree.go). Its
// device files refer to local CUSE devices (chars.go) and nbd devices (disks.go). Device numbers are derived from
// names (names.go), so a device can be listed before it exists. A device is created just before use and removed when
// unused.
//
// The kernel does not notify a file system when a device is opened, but it requests the attributes first, and mount(2)
// looks up the name. During these requests, /proc/PID/syscall shows the caller's system call (caller.go). As a result,
// stat(2) creates no device, and open(2) and mount(2) return the remote node's error.
//
// If the kernel lacks a driver, or is shared by several nodes as in a lab, devices appear as regular files. files.go
// serves both these files and CUSE devices. A controlling terminal is a local pseudoterminal relayed to the real
// terminal (relay.go).
//
// Under hidden names, the tree also provides /dev for processes that came from other nodes (context.go). Such a /dev
// contains links into the original node's directory and mount points for node-local entries. Package ctxnode mounts
// it.
//
// # Crash recovery
//
// PID 1 stores every kernel connection and a record of every open device. The kernel resends unanswered requests, and
// package remote ensures that none is executed twice. The daemon therefore stops replying as soon as it begins to
// exit.
//
// # Goroutines and locks
//
// There is one goroutine for the tree, one per CUSE device, one per blocked request, and several per open file, disk
// and relay. Run waits for all of them. inode.turn is held while a device is created or removed. It is acquired first,
// and a caller stops waiting for it on a signal. All other locks are leaf locks.
//
// # Limits
//
// The package allows maxNames names since the node started, maxListings cached directories, and maxRequests concurrent
// requests, of which a non-root user may have maxOfUser. See package remote for the limits on open devices.
//
// The iod daemon must never access the tree or open a CUSE device. It opens a disk only in goroutines that no request
// for that disk waits for.
package devfs
