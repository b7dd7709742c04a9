package migrate

import (
	"os"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/vproc/image"
	"ssi/vproc/inject"
	"ssi/vproc/rexec/protocol"
)

// Host is the part of rexecd that runs commands and keeps surrogates. Package rexec implements it.
type Host interface {
	// Outgoing returns the command that runs here under its caller's PID, or nil.
	Outgoing(pid int32) Outgoing
	// Admit registers the command that an arriving process will become. The caller must close it. Admit returns
	// neither a command nor a failure if the session token is already in use.
	Admit(home id.Node, req *protocol.Request) (Incoming, *protocol.Failure)
	// Readmit is like Admit for a migration that a crash has interrupted. req is nil unless this is the home node.
	// Readmit returns nil if the command is lost.
	Readmit(token [protocol.TokenSize]byte, req *protocol.Request) Incoming
	// ExecSurrogate turns a frozen process on its home node into a surrogate. On error the process is unchanged.
	// Otherwise the result must be called.
	ExecSurrogate(p *inject.Process, c protocol.CallerInfo, first protocol.Progress) (ServeSurrogate, error)
	// IsIntermediate reports whether a process is an intermediate surrogate, or is about to become one.
	IsIntermediate(pid int32) bool
	// IsPlaceholder reports whether a process only holds the PID of a remote process.
	IsPlaceholder(pid int32) bool
	// HasCaller reports whether a process is that of a command.
	HasCaller(pid int32) bool
	// Depart ends a frozen member of a job after its commit or, on its home node, turns it into its holder. migrated
	// has the siginfo_t of the pending signals that the copy has.
	Depart(p *inject.Process, to id.Node, token [protocol.TokenSize]byte, migrated [][]byte)
	// Expect reports the IDs of a job that is to be restarted as in use here, until done is called. It fails if one
	// is in use already.
	Expect(ids []id.PID) (done func(), err error)
	// WatchExit delivers the exit status of a child of init, or nil if that leaves with its job. stop must be called.
	WatchExit(pid int32) (ended <-chan *unix.WaitStatus, stop func())
}

// Outgoing is a command that migrates away from a node other than its home. A value serves one attempt.
type Outgoing interface {
	// Flush waits until the caller has delivered all of the command's output.
	Flush() error
	// Pause flushes the output, stops the caller from sending, and describes the standard streams. End must follow,
	// even after an error.
	Pause(goesHome bool) (*image.Streams, error)
	// Streams describes the standard streams without pausing.
	Streams() *image.Streams
	// CheckChildren fails if children outside set cannot stay behind when the process migrates to the given node.
	CheckChildren(p *image.Process, set *image.Set, to id.Node) error
	// Request returns the request for the command on the target.
	Request(token [protocol.TokenSize]byte) (*protocol.Request, error)
	// User returns the user and group that started the command.
	User() (uid, gid uint32)
	// Commit ends the frozen process or makes it an intermediate surrogate. On error the process is unchanged.
	// inGroup reports whether another process migrates with it.
	Commit(p *inject.Process, dump *image.Process, to id.Node, token [protocol.TokenSize]byte,
		inGroup func(int32) bool) error
	// End finishes the attempt. If it was not committed, the caller resumes sending.
	End(committed bool)
}

// Incoming is the command that an arriving process becomes.
type Incoming interface {
	GuestProcess
	HomeProcess
	JobProcess
	Outcome

	// ForwardChildSignals makes signals sent through the process's pidfds reach its remote children.
	ForwardChildSignals(dump *image.Process) error
	// Signal delivers the signal in the payload of a KindInfo frame.
	Signal(data []byte)
	// Serve serves the link to the caller after the commit, until the link ends. awaitSignals must block until there
	// can be no more calls of Signal.
	Serve(awaitSignals func())
	// Discard cleans up after a failed migration, and waits until the PID is free.
	Discard()
	// Close unregisters the command.
	Close()
}

// GuestProcess provides the process to restore into, on a node other than the home node.
type GuestProcess interface {
	// Create makes an idle root process with the right identity and standard streams. It calls restore with that
	// process frozen, on the thread that traces it.
	Create(dump *image.Process, restore func(*inject.Process) error) error
	// UseTemplate makes Create and CreateJob fork the tasks of the process and its relatives from a template, if
	// possible. release must be called when all members of the group have their tasks, or never will.
	UseTemplate(t *image.Spooled) (release func())
	// AdoptChildren watches the children that are already here, and ends the mirrors of those that have exited.
	AdoptChildren(children []*image.Child)
	// StoreCommand stores the command for the next rexecd. Otherwise Serve does that.
	StoreCommand()
	// SetArriving makes requests for a recovered or returning process wait, as Create does for a new one.
	SetArriving(is bool)
	// Publish announces, after the commit, that the process runs on this node.
	Publish()
	// Abandon ends a copy that will never run. group lists the PIDs of its migration group.
	Abandon(p *inject.Process, group []int32)
}

// HomeProcess provides the process to restore into on the home node, which is the surrogate.
type HomeProcess interface {
	// PrepareSurrogate checks that the surrogate can become the process again. After success, cleanup must be called.
	PrepareSurrogate(dump *image.Process) (cleanup func(), err error)
	// InspectSurrogate stops the prepared surrogate while it calls f on the thread that traces it.
	InspectSurrogate(f func()) error
	// ReleaseSurrogate ends the surrogate's caller. It returns the standard streams if rexecd held them for that
	// caller. They are valid until done is called.
	ReleaseSurrogate() (streams []*os.File, done func())
	// ReplaceSurrogate irreversibly turns the released surrogate into an idle root process with those streams, and
	// calls restore as Create does. On error the process is killed. If bind is set, a crash kills it too.
	ReplaceSurrogate(children []*image.Child, streams []*os.File, bind bool, restore func(*inject.Process) error) error
}

// JobProcess prepares GuestProcess for the members of a job, on any node.
type JobProcess interface {
	// HoldsAny reports whether this node holds one of the IDs for an adopted process.
	HoldsAny(ids []int32) bool
	// FreeIDs ends those holds. After success, done must be called when the process runs or never will.
	FreeIDs(ids []int32) (done func(), err error)
	// ShareStreams replaces CreateJob in a recall. Create then uses the streams of the caller with the given PID.
	ShareStreams(caller int32)
	// CreateJob creates a placeholder for each member. end must be called like done, even after an error.
	CreateJob(tree []*image.Child, terminals map[int32]image.ControllingPty) (end func(), err error)
}

// Outcome tells the target whether the source has committed. The answer can come from the migration stream, from a
// CommitQuery, or from the caller, which connects only after a commit.
type Outcome interface {
	// Decide records the answer. The first answer counts.
	Decide(committed bool)
	// Decision returns the channel that delivers the answer.
	Decision() <-chan bool
	// Failed is closed when the home node leaves the cluster, this node is fenced, or rexecd shuts down.
	Failed() <-chan struct{}
	// Err returns the reason, once Failed is closed.
	Err() error
	// CallerConnected reports whether the caller has connected to this node.
	CallerConnected() bool
}

// ServeSurrogate starts the caller of a new surrogate. pending has the siginfo_t of the signals that migrated with the
// process. It calls held as soon as rexecd can delay the surrogate's parent, or with false if the surrogate is dead.
// The result is closed when the surrogate has shed the rest of the process.
type ServeSurrogate func(pending [][]byte, held func(bool)) (ready <-chan struct{})
