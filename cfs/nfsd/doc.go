// Package nfsd runs the kernel's NFS server for the nodes of a cluster, without nfs-utils.
//
// Start configures the exported root, the listening sockets and the server threads. Admit sets which clients may mount
// the root. Instead of running mountd and exportfs, the package fills the kernel's caches in advance through the nfsd
// file system and /proc/net/rpc (linux/Documentation/filesystems/nfs/rpc-cache.rst, linux/fs/nfsd/nfsctl.c). The
// remaining upcalls ask which clients hold locks; a tracker records this in place of nfsdcld(8). After a restart,
// clients therefore reclaim their locks and wait only as long as reclaiming takes.
//
// Clients use NFS 4.2 and see the export as "/". The root user is not squashed, because clients are nodes of the same
// cluster. Delegations are disabled, since access to Config.Root would otherwise wait for dead clients. That setting
// affects the whole kernel.
//
// The kernel keeps serving while no daemon is running. Start takes over from a previous daemon by rewriting every
// setting unconditionally.
//
// The tracker has one goroutine, which Stop waits for. There are no locks, and calls must not overlap. At most
// MaxClients clients are admitted. The server must never listen on a network that reaches no node, or serve a client
// that was not passed to Admit.
package nfsd
