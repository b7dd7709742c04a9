// Package ctxnode is the context node of a process: the node whose devices it has in /dev, wherever it runs.
//
// A process whose context is another node lives in a mount namespace for that node. This is a copy of the view
// (vproc/procfs) and a peer of it, so each has the later mounts of the other (mount_namespaces(7)); only /dev differs.
// There, from below: an empty tmpfs whose source is the name of the namespace, which tells it from copies that
// programs make; a directory of package devfs, whose links lead to the devices of that node; and on its entries this
// node's own null, pts and so on, and all of its /dev as LocalDir. So nothing but the kernel knows who has which
// context, and /dev/null waits for nobody.
//
// Spaces makes the namespaces, and holds its lock meanwhile. Guests of one node that come within keepTime share one,
// and it ends with its last process. Goroutines: one during a call, and a timer for each namespace that is kept.
//
// It must never mount anything in the view.
package ctxnode
