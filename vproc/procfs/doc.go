// Package procfs implements the clusterwide /proc, which shows the processes of all nodes.
//
// The mount daemon (Run) serves the file system over FUSE and keeps a table of remote processes. The node daemon
// answers queries about local processes (Publisher) and forwards the mount daemon's queries to other nodes (Relay).
// User processes run in the view, a mount namespace with this file system on /proc (see Setup). All other processes
// keep the kernel's procfs.
//
// # Layout
//
// The kernel's procfs is mounted at /proc/.local. A local PID is a relative symbolic link into it (1234 →
// .local/1234), as is every other node-local file (meminfo → .local/meminfo). Local access therefore costs one link
// resolution and returns the kernel's own data, even in a chroot with a recursive bind mount of /proc. A caller that
// does not follow links sees a directory instead of a PID's link (here.go). Node-local directories (sys, fs, bus and
// so on) are bind mounts. A view that lacks these submounts is replaced by a plain proc(5) (bare.go). /proc/cluster
// describes the cluster, /proc/sysvipc lists the objects of all nodes, /proc/locks lists all nodes' locks on shared
// file systems, and /cluster/nodeN/proc is the procfs of any node. The fdinfo of a file on CFS or in /dev/shm gets the
// locks that the kernel does not know (fdinfo.go), and the stat of a migrated process its first start (localstat.go).
//
// A remote PID's directory has two kinds of files. The table holds stat, status, statm, cmdline and comm as an
// unrelated user would see them, and the kernel caches them until they change. All other files are read on the
// process's node at lookup time, with the caller's credentials, so the kernel that owns the process checks access.
// Each lookup gets a private file that no other caller can open.
//
// System-wide files (stat, loadavg, meminfo, uptime and so on) describe the reader's node rather than the cluster. In
// a process directory, the file "where" contains the number of the node that runs the process, and writing a node
// number to "goto" migrates the process. For a local process, both files are accessible only by their full path.
// Programs that search for services see only local processes (service.go). The hidden per-thread directories of
// proc(5) exist only for local threads.
//
// Tunables (oom_score_adj, timerslack_ns, clear_refs and so on) are written on the process's node with the writer's
// credentials, in a single write(2) of at most 4 KiB. If the reply is lost, the write fails with EIO and is not
// retried. User namespace ID maps are not writable.
//
// # Process location
//
// A process may run on a node other than its home node. The node that runs it treats it as an ordinary local process,
// publishes it and answers queries about it. The home node publishes nothing about the process, and shows the
// surrogate only while no other node publishes the process. Placeholder processes (package standin) are hidden: their
// PIDs resolve to the processes that they represent. place.go explains how this holds from the moment a process is
// created. The tracer of a surrogate always sees the surrogate, because /proc must agree with ptrace(2) and wait(2).
// transit.go explains how a process stays visible while it migrates.
//
// # Creating the view
//
// The mount daemon creates the file system with fsopen(2), starts serving it, and stores it unattached with PID 1. The
// spawn daemon retrieves it and mounts it in the new namespace, which PID 1 then keeps across restarts of the spawn
// daemon. No process therefore waits for a server that has not started. If the spawn daemon dies between the two
// steps, the last reference to the file system is dropped; the mount daemon detects this and creates a new file
// system.
//
// # Caching and timeouts
//
//   - Listing /proc asks all nodes for their processes and fails with ETIMEDOUT after 5 s. A node that has just
//     timed out gets 0.5 s. A listing does not refresh the details of processes older than 2 s.
//   - The cache is refreshed twice a second until 10 s after the last access to a remote process. The kernel's
//     attribute timeout is also 10 s, so its cached attributes expire by the time refreshing stops.
//   - A node's entries are removed as soon as it is no longer UP. While this node is fenced, all remote entries are
//     removed and no queries are sent. Listings omit them, and access by name waits (outage.go).
//   - Looking up an unknown PID queries its home node, with the same timeouts.
//   - A remote file read may take 6 s. The same thread gets the cached result for 100 ms. environ, which ps(1) reads
//     for every process, is fetched again when the process changes or after a minute, for up to 256 processes per
//     query.
//   - When a program such as ps(1) iterates over local processes, the listing includes their lookup results, which the
//     kernel caches for one or two clock ticks. The link targets are never stale: a process that has exited is absent.
//
// PIDs below the first node's PID range are node-local and hidden from other nodes. Such a PID appears as 1 when it is
// a parent, and as 0 when it is a process group or session. Start times are converted to ticks since the reading node
// booted, by the clock of the reader's time namespace (clocks.go); an older process appears to have started at that
// boot.
//
// # Invariants
//
// A FUSE node ID encodes the object that it refers to (ident.go), so IDs stay valid across restarts. The mount daemon
// may be killed at any time. Its successor spends at most 3 s learning about the other nodes and then answers the
// pending requests.
//
// The dentry of a mount point never expires and its lookup never fails, because the kernel would otherwise detach the
// mount.
//
// # Goroutines and locks
//
// Run has two goroutines that read requests until the process exits, one per request that queries other nodes, and one
// per node being polled. One more polls while the table is in use, one invalidates dentries, and one reads from the
// node daemon. Relay has one goroutine per connection and per query (up to maxQuestions). Fetcher has one per file
// being read (up to maxFetches). Publisher has none. Transits has a timer.
//
// All locks are leaf locks: Table.mu, tree.mu, the lock of tree.slow, answers.mu, callers.mu, listings.mu,
// refresher.mu, walkers.mu, clocks.mu, the locks of threads, Link.mu, Link.write and Transits.mu; the last is taken
// under Publisher.turn. None is held while notifying the kernel or querying a node, but Publisher.turn and clocks.mu
// are held during a scan of /proc.
//
// # Limits
//
//	maxSlow, maxSlowUser         requests that query other nodes, in total and per user; further ones get EAGAIN
//	maxPostponed                 requests that wait for the end of an outage; further ones get EAGAIN
//	maxCmdline                   bytes of a command line in the table
//	maxProcesses                 processes per node
//	maxFile                      bytes of a fetched file
//	maxAnswers, maxAnswerBytes   number and size of cached files
//	maxShifted                   recently used stat files of other time namespaces
//	maxListings                  open directories
//	maxReply                     bytes of a reply to Poll
//	maxAlso, maxAlsoBytes        processes and bytes per query
//	maxGone                      remembered process exits
//
// The mount daemon must never exec or fork, open anything under its own mount (except the root, with O_PATH), or
// invalidate a dentry while a request waits for that invalidation. The node daemon must never read the FUSE /proc. The
// package must never reveal anything that the process's own kernel would hide from the caller. Even root sees the
// memory addresses in stat as an unrelated user would.
package procfs
