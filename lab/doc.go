// Package lab builds a cluster of N nodes from namespaces on one machine, for evaluation, development and testing.
//
// # Processes
//
// Start launches the lab's supervisor (subprocess "lab-supervisor") as PID 1 of new PID, mount, network, IPC and UTS
// namespaces. For each node, the supervisor clones a process ("lab-node") into new PID, mount, network, IPC, UTS and
// cgroup namespaces. That process sets up the node's mounts, runs the first-boot commands and executes
// `/sbin/ssi init`.
//
// However the supervisor dies, the kernel therefore destroys the lab's processes, mounts, interfaces and namespaces.
// Only the directory /run/ssi-lab/NAME and the cgroups ssi-lab-NAME need cleanup. The supervisor removes them on a
// clean exit; Start and Sweep remove those left by killed supervisors. A running supervisor holds a flock on
// /run/ssi-lab/NAME/lock, so acquiring that lock proves that the lab is gone without trusting a PID.
//
// Unless Options.Detach is set, a lab ends when its owner exits: the supervisor reads a pipe whose other end the
// owner holds.
//
// # Nodes
//
// A node's root file system is an overlay of the host's root (without the host's other mounts) and the node's disk.
// The disk is a size-limited tmpfs that lasts as long as the lab, so its data survives a node crash and restart. The
// host's /tmp, /etc/ssi and /var/lib/ssi are hidden. /run, /dev, /dev/shm, /dev/pts, /proc, /sys and the node's
// cgroup tree are recreated at each start. A node cannot change the host's kernel settings (hostkernel.go, package
// hostguard). Otherwise root in a node has full privileges: a lab is not a security boundary.
//
// Node N has the address 10.85.0.N/24 on a bridge in the lab's network namespace. To inject a fault (cut, delay,
// loss), the supervisor detaches each affected node's port from the bridge and inserts a relay (wire): an AF_PACKET
// socket on the port and a TAP interface in the bridge. The relay drops or delays frames to the node according to
// their sender. Traffic of unaffected nodes stays in the kernel.
//
// The lab relies only on this interface to a node: `/sbin/ssi` is the supervisor's binary, `ssi --install DIR`
// creates links, `ssi cluster init …` writes the first node's state and tokens (one per line), `ssi init` is PID 1,
// and the method ssi.cluster.Status on /run/ssi/ssi.sock reports which nodes are UP. On the other nodes, the first
// boot writes a token and an address to /etc/ssi/join.
//
// # Virtual machines
//
// With Options.VM the nodes are virtual machines (package vm) owned by the same supervisor. Start builds the
// initramfs and disk of node 1. The disk holds the kernel and initramfs of the other nodes, which the netboot
// service serves unchanged. Node 1 creates the cluster and is given the other MAC addresses; each machine then boots
// from it with the node number assigned to its address. Commands run one at a time in a shell on the machine's
// console. The type shell enters them and finds their output between markers; its core, frame, is pure. Root file
// systems are in memory, so a restarted machine joins again. Only node 1 keeps its state on a disk.
//
// # Locks and goroutines
//
// The lock order is standing.op (serialises operations such as start, crash and pause on one node), supervisor.mu or
// vmNodes.mu (the set of nodes), standing.mu (one node's status), network.mu (ports, faults, relays). With VMs, a
// shell's console is acquired after standing.op. The supervisor waits for all its goroutines: a node's (exit,
// console) in machine, a relay's in wire.Close, and the control socket's in api.Server.Close. Namespaces are entered
// only on threads that exit with their goroutine (sys.OnThread).
//
// # Limits
//
// A lab has at most MaxNodes nodes. Consoles keep the last consoleSize bytes. A relay queues at most wireFrames
// frames or wireBytes bytes per direction and drops the excess. Every wait has a deadline.
//
// The package must never change host networks, mounts or cgroups that it does not own, or trust a PID read from a
// file. layers_test.go restricts its imports.
package lab
