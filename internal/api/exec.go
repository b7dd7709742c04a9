package api

import (
	"ssi/internal/errno"
	"ssi/internal/id"
)

// ExecRun is the method that runs a command on a node. It is called with
// "upgrade"; after an ExecReply the connection carries the frames of
// vproc/rexec. Every user may call it: the command runs with the user and group
// IDs, groups, nice value, resource limits and privileges that the kernel tells of the caller, or is
// refused if the caller is confined by what cannot be passed on.
const ExecRun = "ssi.exec.Run"

// ExecRequest is the parameters of ExecRun. Strings are carried as bytes, each
// ended by a NUL, because arguments and paths need not be UTF-8.
type ExecRequest struct {
	Node  id.Node `json:"node"`           // where; 0 is the caller's own node
	Argv  []byte  `json:"argv"`           // at least one string
	Path  []byte  `json:"path,omitempty"` // the file to execute, with a slash; absent: found by the first of Argv
	Env   []byte  `json:"env,omitempty"`  // NAME=value strings
	Dir   []byte  `json:"dir"`            // absolute path, without a NUL
	Umask uint16  `json:"umask"`          // 0 to 0o777
	Term  *Term   `json:"term,omitempty"` // present if the command shall have a terminal
	// bit 0: no stdin; bit 1: with Term, stderr is separate from the terminal, and without, it is the same file as
	// stdout; bit 2: the caller is in the background of its terminal; bit 3: the command shall have the caller's PID
	Files uint8 `json:"files,omitempty"`
	// TTY is there if the command has no Term and the caller a controlling terminal.
	TTY *TTY `json:"tty,omitempty"`
	// Token is 16 random bytes, by which the caller can go on with the command when the
	// connection ends; absent: the command ends with it. See vproc/rexec.
	Token []byte `json:"token,omitempty"`
	// Again says that a request with this Token has had no answer.
	Again bool `json:"again,omitempty"`
	// Wait says that the caller waits for the end of a network outage; see ExecReply.Retry.
	Wait bool `json:"wait,omitempty"`
	// Incarnations repeats ExecReply.Incarnations in a request with Again.
	Incarnations string `json:"incarnations,omitempty"`
	// Securebits are the caller's, for which nobody else can ask the kernel (capabilities(7)); they
	// only take away.
	Securebits uint32 `json:"securebits,omitempty"`
	// FileLimit is the soft RLIMIT_NOFILE that the caller inherited, if it has raised that since.
	FileLimit uint64 `json:"file_limit,omitempty"`
	// Small is there if the daemon may take over the caller's standard streams and make it a surrogate of a few pages.
	// The call does not return then.
	Small *Complaint `json:"small,omitempty"`
}

// Complaint is how a caller tells its user that its command has failed to run.
type Complaint struct {
	Name        string `json:"name"`                   // before the cause
	NoProgram   string `json:"no_program,omitempty"`   // after it, if the program is not found
	NoDirectory string `json:"no_directory,omitempty"` // or the working directory
}

// Hint is what follows the cause of a failure that has a status.
func (c Complaint) Hint(status int, err error) string {
	const notRunnable, notFound = 126, 127 // as a shell says it
	switch {
	case status == notFound:
		return c.NoProgram
	case status == notRunnable && errno.Is(err, errno.NotFound):
		return c.NoDirectory
	}
	return ""
}

// ExecNode is the method that finds the node for a command. Every user may call it.
const ExecNode = "ssi.exec.Node"

// ExecNodeName is the parameters of ExecNode.
type ExecNodeName struct {
	Name string `json:"name"` // the name of a node, or BestNode
}

// BestNode is the name for the least loaded node. Choosing it counts as in ListLoads.Pick.
const BestNode = "best"

// ExecNodeReply is the answer to ExecNode. Package early accepts no other field.
type ExecNodeReply struct {
	Node id.Node `json:"node"`
}

// ExecResume is the method by which a caller goes on with its command after it has lost
// the connection. It is called with "upgrade", like ExecRun.
const ExecResume = "ssi.exec.Resume"

// ExecResumption is the parameters of ExecResume.
type ExecResumption struct {
	Node     id.Node `json:"node"`
	Token    []byte  `json:"token"`
	Received uint64  `json:"received"` // bytes of the stream that have arrived
	// Forwarder tells that the caller is another process than the one that ran the command,
	// which has ended; it has its outputs.
	Forwarder bool `json:"heir,omitempty"`
	// Restarts reports that the forwarder runs in rexecd, so the exit of its process does not end it.
	Restarts bool `json:"restarts,omitempty"`
	// Placed reports that the command has the caller's PID.
	Placed bool `json:"placed,omitempty"`
}

// ExecRevoke is the method by which rexecd revokes the token of a killed caller. It succeeds once the command neither
// runs nor can start.
const ExecRevoke = "ssi.exec.Revoke"

// ExecRevocation is the parameters of ExecRevoke.
type ExecRevocation struct {
	Node  id.Node `json:"node"`
	Token []byte  `json:"token"`
	// PID, if set, selects the process that has a caller's PID instead. Inode is that of the caller's pidfd.
	PID   int32  `json:"pid,omitempty"`
	Inode uint64 `json:"inode,omitempty"`
}

// ExecReply is the answer to ExecRun, before the frames.
type ExecReply struct {
	// Here tells that the caller had better become the command itself: it is of the
	// process space of the node that is meant, and asked for its own PID. No frames
	// follow.
	Here bool `json:"here,omitempty"`
	// Node is this node, for the environment of the command.
	Node id.Node `json:"node,omitempty"`
	// Lasting tells that the command outlives the connection, as the Token of the request
	// asks for.
	Lasting bool `json:"lasting,omitempty"`
	// Retry, if not empty, is why a request with Wait could not be sent yet. No frames follow.
	Retry string `json:"retry,omitempty"`
	// Incarnations identifies the incarnations of both nodes, for a request with Wait. While they last, the request
	// can be repeated without running the command twice.
	Incarnations string `json:"incarnations,omitempty"`
}

// Term is the caller's terminal: the command's starts with the same modes and
// size.
type Term struct {
	Iflag uint32 `json:"iflag"` // c_iflag and so on of termios(3)
	Oflag uint32 `json:"oflag"`
	Cflag uint32 `json:"cflag"`
	Lflag uint32 `json:"lflag"`
	Cc    []byte `json:"cc"`
	Rows  uint16 `json:"rows"`
	Cols  uint16 `json:"cols"`
	// Controls tells that it is the caller's controlling terminal.
	Controls bool `json:"controls,omitempty"`
}

// TTY is the controlling terminal of a caller whose stdin or stdout is something else: the
// command gets one like it.
type TTY struct {
	Term
	Files      uint8 `json:"files,omitempty"`      // bit n: descriptor n, 0 to 2, is this terminal
	Background bool  `json:"background,omitempty"` // the caller is in the background of it
}
