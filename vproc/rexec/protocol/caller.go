package protocol

import (
	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/sys"
	"ssi/vproc/usage"
)

// CallerInfo is the constant state of a caller that rexecd runs for a surrogate. It is stored as JSON.
type CallerInfo struct {
	PID       int32
	Name      string // the command's name
	Complaint api.Complaint
	User      sys.Credentials
	Streams   [3]bool   // which standard streams the command has
	Term      *api.Term // as in api.ExecRequest
	TTY       *api.TTY
	Ignored   uint64  // ignored signals; bit 0 is signal 1
	Migrated  bool    `json:"Moved"` // a migration left the surrogate behind
	Children  []int32 // the process's children when it migrated
	Forwarder bool    `json:"Heir"` // an output forwarder; stream 0 receives terminal output

	LockedStream bool `json:",omitempty"` // a standard stream may hold a lock, so the surrogate keeps it
}

// Progress is the changing state of a hosted caller. A restarted rexecd resumes from it and the CallerInfo. It is
// stored in binary, so the order and sizes of the fields are fixed.
type Progress struct {
	Node           id.Node
	Token          [TokenSize]byte
	Received, Sent uint64 // byte offsets in the stream
	Opened, Placed bool
	Used           usage.Usage // the command's resource usage, once it has exited
	Number         uint8       // sequence number of the last KindContinue

	Busy      uint8 // number of steps in progress that a restarted rexecd cannot complete
	Migrating bool  // the command is migrating, and may hold such data too

	Window                int32 // this and the next line are the counters of stdio.Credit
	Input, Consumed, Base uint64
	Peeked                int32 // bytes that were sent but are still in the stdin pipe
	Wanted, Ended         bool  // the command has asked for input; the input has reached EOF
}

// Torn reports whether data may have been lost with the rexecd that recorded p.
func (p *Progress) Torn() bool { return p.Busy > 0 || p.Migrating }
