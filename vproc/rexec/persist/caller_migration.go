package persist

import (
	"bytes"

	"ssi/internal/id"
	"ssi/vproc/rexec/protocol"
)

// migrationState is the part of a callerState for migrations of the command.
type migrationState struct {
	paused    bool
	attempt   uint8
	returning bool

	returned  int  // bytes of input frames that the old node has returned
	resending bool // they belong to the current stream
	resent    int
}

// Migration is what a new daemon must know about a migration of the caller's command.
type Migration struct {
	Paused    bool  // nothing may be sent until the migration ends
	Attempt   uint8 // the number of that migration
	Returning bool  // the process is about to replace its surrogate

	Returned [][]byte // input frames for the next stream
	Unsent   [][]byte // input frames with which the current stream must continue
}

func isInput(frame []byte) bool {
	return protocol.Kind(frame[0]) == protocol.KindStdin || protocol.Kind(frame[0]) == protocol.KindStdinEOF
}

func (m *migrationState) noteSent(frame []byte) {
	if !m.resending || !isInput(frame) {
		return
	}
	if m.resent += len(frame); m.resent == m.returned {
		m.returned, m.resent, m.resending = 0, 0, false
	}
}

// noteHandled keeps a frame if it returns input. Settle fails while some of these frames did not fit.
func (m *migrationState) noteHandled(frame, room []byte) {
	if len(frame) > 0 && isInput(frame) {
		copy(room[min(m.returned, len(room)):], frame)
		m.returned += len(frame)
	}
}

// Relink handles the frame that reports the command's migration: the next Stream is empty, and leads to the new node.
// home reports whether that is this node. Any previous stream must be closed.
func (c *Caller) Relink(node id.Node, token [protocol.TokenSize]byte, home bool) {
	c.update(func(s *callerState) {
		s.Node, s.Token, s.Base = node, token, s.Consumed
		s.Received, s.Sent, s.backlogFrom, s.frameSize = 0, 0, 0, 0
		s.migration = migrationState{returned: s.migration.returned, resending: s.migration.returned > 0}
		if home { // the input is still in the caller's file
			s.migration = migrationState{returning: true}
		}
	})
}

// SetPaused records whether the caller waits for the end of a migration attempt. c may be nil.
func (c *Caller) SetPaused(paused bool, attempt uint8) {
	if c != nil {
		c.update(func(s *callerState) { s.migration.paused, s.migration.attempt = paused, attempt })
	}
}

// Paused returns what SetPaused has recorded for the current stream. c may be nil.
func (c *Caller) Paused() bool { return c != nil && c.state().migration.paused }

// Migration returns the state that the previous daemon has left. Settle must have succeeded. c may be nil.
func (c *Caller) Migration() Migration {
	if c == nil {
		return Migration{}
	}
	s := c.state().migration
	m := Migration{Paused: s.paused, Attempt: s.attempt, Returning: s.returning}
	in := protocol.FrameReader{R: bytes.NewReader(c.mem[returnedAt:][s.resent:s.returned])}
	for _, _, err := in.Next(); err == nil; _, _, err = in.Next() {
		m.Returned = append(m.Returned, bytes.Clone(in.Whole()))
	}
	if s.resending {
		m.Returned, m.Unsent = nil, m.Returned
	}
	return m
}
