// Package nfsd runs the NFS server of the kernel for the nodes of a cluster, without nfs-utils.
//
// Start gives the kernel a root to serve, sockets to listen on and threads; Admit says who may mount it. What
// mountd and exportfs do elsewhere is done by the files of the file system nfsd and of /proc/net/rpc
// (linux/Documentation/filesystems/nfs/rpc-cache.rst, linux/fs/nfsd/nfsctl.c): the kernel gets all answers in
// advance. What it asks later is who has locks: a tracker keeps a record of that, as nfsdcld(8) does elsewhere. So
// clients get their locks back after a restart, and wait for no longer than that takes.
//
// Clients speak NFS 4.2 and see the root as "/". Root is root there: they are nodes of the same cluster.
// Delegations are off (Config.Root would wait for clients that are gone), which is a setting of the whole kernel.
//
// The server is the kernel's and goes on while no daemon runs. Start takes over what an earlier daemon left: it
// compares nothing, for each setting is written anew.
//
// The tracker has a goroutine, which Stop waits for; no locks; calls must not overlap. Limits: MaxClients. It must
// never listen where no node is reached, and never serve to anybody whom Admit did not name.
package nfsd
