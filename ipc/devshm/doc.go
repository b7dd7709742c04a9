// Package devshm makes the files in /dev/shm those of all nodes: what shm_open(3) and sem_open(3) make.
//
// Users have a file system of FUSE there, over the node's own tmpfs, which has all that is in it. A regular file that
// they have made directly in /dev/shm is seen by all nodes (package names); the node whose tmpfs has it is its home.
// Everything else is each node's own: directories, what is in them, sockets, and what services have made.
//
// Only sizes are cached (size.go).
// What is asked of a file is done by its home (Request), also if that is this node. Only mappings
// do not pass this package: at home the kernel maps the file of the tmpfs itself (FUSE passthrough), and when another
// node maps it, package dsm keeps the pages coherent (mapping.go).
//
// The home also keeps the locks of a file (locktable.go). Each node records which of its open files may hold some
// (lockowners.go). Processes whose mappings cannot be kept coherent exclude those of other nodes (guard.go).
//
// A node ID says what it stands for (ident.go), and PID 1 keeps the connection and the files that are open or have no
// name any more (held.go). So the next role goes on.
//
// # Goroutines and locks
//
// Run has one that reads from the kernel and answers; one that must wait for another node leaves that to a new one.
// One takes names from the kernel, one gives up objects of package dsm. file.solo comes first.
// Server.sharing and Server.appending come
// before the lock of that package, and the former before held.mu; lockTable.mu and Server.mu come before held.mu;
// the others are leaves. One more goroutine expires locks, and one answers fanotify(7), with maxGuarded helpers.
//
// # Limits
//
// 2^31 files made in a tmpfs since it was mounted: beyond, EOVERFLOW. maxData bytes of a request.
// maxWaiters blocked lock requests for a file, and the limits of package lock: beyond, ENOLCK.
//
// It must never use its own mount before Detach, follow a link in the tmpfs, or serve another node anything but
// a file that all nodes see. The kernel of the caller has checked the permissions.
package devshm
