// Package ctxnode implements a process's context node: the node whose devices the process sees in /dev, wherever it
// runs.
//
// A process with a remote context node runs in a mount namespace for that node. The namespace is a copy and a
// propagation peer of the users' mount namespace (the view; see vproc/procfs), so later mounts appear in both
// (mount_namespaces(7)). Only /dev differs. Its layers are, from the bottom:
//
//   - an empty tmpfs whose source names the namespace, to distinguish it from copies made by programs;
//   - a devfs directory with links to the context node's devices;
//   - the local null, pts and similar devices, and the whole local /dev as LocalDir.
//
// Only the kernel therefore tracks each process's context, and /dev/null never waits for a daemon.
//
// A job whose pseudoterminals would lose their numbers gets a similar namespace, in which only /dev/pts differs.
//
// Spaces creates the namespaces under its lock. Processes that arrive from one node within keepTime share a
// namespace, which disappears with its last process. There is one goroutine during a call, and a timer per cached
// namespace.
//
// The package must never mount anything in the users' mount namespace.
package ctxnode
