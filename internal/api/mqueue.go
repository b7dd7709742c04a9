package api

import "ssi/internal/id"

// Methods of the role iod for POSIX message queues.
const (
	// MethodQueues: nothing → Queues, those that are in this node's kernel. Anybody.
	MethodQueues = "ssi.ipc.Queues"
	// The others are for a process that moves, in this order, and for root.

	// MethodLeaveQueue: LeavingQueue → LeftQueue.
	MethodLeaveQueue = "ssi.ipc.LeaveQueue"
	// MethodEnterQueue: EnteringQueue → EnteredQueue.
	MethodEnterQueue = "ssi.ipc.EnterQueue"
	// MethodResumeQueue registers it again for notification: ResumingQueue → OwnRegistration.
	MethodResumeQueue = "ssi.ipc.ResumeQueue"
)

// LeavingQueue is an open queue of a process that stands still.
type LeavingQueue struct {
	PID    int32  `json:"pid"`
	User   uint32 `json:"user"`
	Holder int32  `json:"holder"` // any process that has the description, and its descriptor
	FD     int32  `json:"fd"`
	Access uint32 `json:"access"` // O_RDONLY, O_WRONLY or O_RDWR
}

// LeftQueue keeps it open for a minute.
type LeftQueue struct {
	Name         string `json:"name"`
	Registered   int32  `json:"registered,omitempty"`   // the process that waits for a notification by it
	Registration []byte `json:"registration,omitempty"` // if that is the one which leaves
}

// QueueStep is how far the target has come with a queue.
type QueueStep int

// These are the steps.
const (
	QueueChecked QueueStep = iota // it only asks whether the process could have it
	QueueWanted
	QueueOpened // by EnteredQueue.Path
)

// EnteringQueue is a LeftQueue on the target.
type EnteringQueue struct {
	Name        string    `json:"name"`
	Descriptors []int32   `json:"descriptors,omitempty"`
	Step        QueueStep `json:"step"`
}

// EnteredQueue is the Name of a file in call.QueueFiles, of which who opens it takes a shared lock of flock(2); or the
// Path of the queue itself.
type EnteredQueue struct {
	Name   string `json:"name,omitempty"`
	Path   string `json:"path,omitempty"`
	Inode  uint64 `json:"inode,string"`
	Access uint32 `json:"access"`
}

// ResumingQueue has the Registration of a LeftQueue.
type ResumingQueue struct {
	Registration []byte `json:"registration"`
	Missed       bool   `json:"missed,omitempty"` // an OwnRegistration came too late: the process is to be notified
}

// OwnRegistration is one that the process has to make itself, for it has the queue itself; if it has an Event.
type OwnRegistration struct {
	FD    int32  `json:"fd"`
	Event []byte `json:"event,omitempty"` // struct sigevent
	Empty bool   `json:"empty"`           // the queue was so when the old one ended
}

// Queues is those of a node.
type Queues struct {
	Queues []Queue `json:"queues"`
}

// Queue is a POSIX message queue that has a name.
type Queue struct {
	Name        string    `json:"name"` // with its slash
	UID         uint32    `json:"uid"`
	GID         uint32    `json:"gid"`
	Mode        uint32    `json:"mode"`
	Messages    int64     `json:"messages"`
	MaxMessages int64     `json:"max_messages"`
	MessageSize int64     `json:"message_size"`
	OpenOn      []id.Node `json:"open_on,omitempty"` // the other nodes that have it open
}
