package protocol

import (
	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/sys"
	"ssi/vproc/usage"
)

// charge is what the role rexecd must know to be the caller for a surrogate, beside its progress.
type CallerInfo struct {
	PID       int32
	Name      string // of the command
	Complaint api.Complaint
	User      sys.Credentials
	Streams   [3]bool   // those that the command has
	Term      *api.Term // as in api.ExecRequest
	TTY       *api.TTY
	Ignored   uint64  // signals; bit 0 is signal 1
	Migrated  bool    `json:"Moved"` // the command is the process that the surrogate was
	Children  []int32 // that this had
	Forwarder bool    `json:"Heir"` // the caller is one; it writes what is for the terminal to the first stream
}

// progress is how far a held caller has got: with that and its charge the next role rexecd goes on.
type Progress struct {
	Node           id.Node
	Token          [TokenSize]byte
	Received, Sent uint64 // bytes of the stream
	Opened, Placed bool
	Used           usage.Usage // by the command, when it has ended
	Number         uint8       // see caller.number

	Busy      uint8 // how many have taken bytes that they have not passed on yet
	Migrating bool  // so has the command

	Window                int32 // these are of credit
	Input, Consumed, Base uint64
	Peeked                int32 // bytes that were sent, and are still in their pipe
	Wanted, Ended         bool  // the input is
}

// torn reports whether something may have been lost with the daemon that has noted it.
func (p *Progress) Torn() bool { return p.Busy > 0 || p.Migrating }
