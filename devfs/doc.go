// Package devfs is /cluster/nodeN/dev, the devices of the other nodes; it is a part of the role iod. Package remote
// has a device open on its node, package class says what can be done with it; this one makes it look like a device
// here.
//
// # The tree
//
// A file system of FUSE at api.DevicesDir shows the /dev of each other node, as that was listTime ago at most
// (tree.go). Its devices are nodes of devices of this kernel: of CUSE (chars.go) and of nbd (disks.go). Their numbers
// follow from their names (names.go), so they can be shown before they exist. A device is made when somebody is about
// to use it, and removed when nobody does.
//
// The kernel tells a file system nothing of the opening of a device, but it asks for the attributes before, and
// mount(2) looks the name up. What the caller is about stands in /proc/PID/syscall meanwhile (caller.go): stat(2)
// makes nothing, and the error of open(2) or mount(2) is that of the other node.
//
// Where the kernel lacks a driver, or is that of several nodes as in a lab, devices are regular files of the tree.
// files.go serves both these and those of CUSE. A terminal that is to control a session is a pseudoterminal of this
// node, joined to the real one (relay.go).
//
// The tree also has, under hidden names, the /dev of processes that have come from other nodes (context.go): links
// into the directory of their node, and places for what is this node's own. Package ctxnode mounts it.
//
// # When the role is killed
//
// PID 1 keeps each connection to the kernel, and a record of each open device. The kernel sends again what had no
// answer, and package remote sees to it that nothing is done twice. So once the role is ending nothing is answered.
//
// # Goroutines and locks
//
// One for the tree and each device of CUSE, and one for each request that waits; some for each open file, disk and
// relay. Run waits for all. inode.turn is held while a device is made or removed, comes first, and is given up by a
// caller with a signal; all other locks are leaves.
//
// # Limits
//
// maxNames names since the start of the node, maxListings directories in memory, maxRequests requests at a time and
// maxOfUser of a user but root; see package remote for open devices.
//
// The role must never look at the tree, or open a device of CUSE. It opens a disk only in goroutines that no request
// of that disk waits for.
package devfs
