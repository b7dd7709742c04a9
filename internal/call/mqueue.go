package call

import "ssi/internal/id"

const (
	// QueueFiles is where the FIFOs are that stand for POSIX message queues of other nodes; see package ipc/mqueue.
	QueueFiles = "/run/ssi/mqueue/"
	// QueueNotifies ends the name of a file beside one, while a process is registered by it (mq_notify(3)).
	QueueNotifies = "-notifies"
)

// A filter knows a queue by its descriptor only. Those from FirstQueue to FirstFile are in ranges of QueueNumbers, and
// a node gives the queues of its own kernel the numbers of one. Its filter lets these pass, and catches the others: so
// calls stay in the kernel at the home, and reach it from where the process moves.
const (
	FirstQueue   = 256
	QueueNumbers = 16
)

// FirstOwnQueue is where the range of a node begins. Nodes whose numbers differ by 16 have the same.
func FirstOwnQueue(node id.Node) int32 {
	return FirstFile - QueueNumbers*(1+int32(node-1)%((FirstFile-FirstQueue)/QueueNumbers))
}

// OwnQueue reports whether a descriptor is in that range.
func OwnQueue(node id.Node, fd int32) bool { return fd&^(QueueNumbers-1) == FirstOwnQueue(node) }
