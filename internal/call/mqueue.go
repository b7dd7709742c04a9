package call

const (
	// QueueFiles is where the FIFOs are that stand for POSIX message queues of other nodes; see package ipc/mqueue.
	QueueFiles = "/run/ssi/mqueue/"
	// QueueNotifies ends the name of a file beside one, while a process is registered by it (mq_notify(3)).
	QueueNotifies = "-notifies"
)
