package persist

import (
	"encoding/binary"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/usage"
)

// State is the part of a command's state that changes. It has no pointers, because it is in shared memory.
type State struct {
	Received, Sent uint64 // byte offsets in the stream
	Session        protocol.Session

	Input    Input
	Job      Job
	Terminal Terminal
	Handover Handover

	Exited, ExitSent bool
	Status           unix.WaitStatus // valid with Exited, like Used
	Used             usage.Usage

	CanKeepLink bool  // see protocol.KindMigrationAck
	Migrating   bool  // the caller was told of a migration that has not been aborted
	Attempt     uint8 // the number of the last migration that the caller was told of
	SpawnedPID  int32 // see Journal.EndSpawn

	failed    bool                // KindError was sent
	readsSent [outputCount]uint64 // for each output, the number of the last read that was sent
	frameSize int                 // of the control frame that is being handled, or 0
	typed     int                 // bytes of its data that were written to the terminal
	callLost  bool                // the result of a Once is unknown

	signalsHeld, signalsReleased uint64
}

// Input describes the command's standard input. The counts are bytes.
type Input struct {
	Acked uint64 // reported to the caller as consumed
	Ended bool   // EOF was received

	received uint64
	staged   uint64 // written to the staging pipe
	filling  bool   // the staging pipe holds only data that staged does not count
}

// Handover describes the command's migration to another node, and what the caller has been told of it.
type Handover struct {
	Committed    bool
	Intermediate bool // the commit is the execution of an intermediate surrogate, and precedes Committed
	Reports      bool // the link carries the child events of that surrogate
	Node         id.Node
	Token        [protocol.TokenSize]byte

	Returned    int // bytes of unread input
	ReturnedEOF bool
	Event       byte // the first byte of the KindMigration frame that reported the commit, or 0
}

// Job is the command's job control state.
type Job struct {
	Stopped      bool // as last reported to the caller
	LastStop     byte // the sequence number in the last KindStopped
	LastContinue byte // the sequence number in the last KindContinue
	Background   bool // see protocol.KindTTYBackground
	Keys         bool // see protocol.KindTTYKeys
}

// Terminal is the command's share of a terminal; see stdio.TerminalUser.
type Terminal struct {
	Session      int32 // 0 for a private terminal
	User, Reader bool
	Foreground   int32
	Modes        unix.Termios
}

// Obstacle returns the reason why the command cannot be resumed from this state, or "" if it can.
func (s *State) Obstacle() string {
	switch {
	case s.failed:
		return "its caller was told that it has failed"
	case s.callLost:
		return "a helper process was killed while it delivered a signal or terminal input"
	}
	return ""
}

// Handled records that the last frame has taken effect.
func (s *State) Handled() { s.frameSize, s.typed = 0, 0 }

// noteReceived applies a frame from the caller.
func (s *State) noteReceived(frame []byte) {
	k, data := protocol.Kind(frame[0]), frame[protocol.HeadSize:]
	s.Received += uint64(len(frame))
	s.Handled()
	switch {
	case k == protocol.KindStdin:
		if !s.Input.Ended {
			s.Input.received += uint64(len(data))
		}
		return
	case k == protocol.KindStdinEOF:
		s.Input.Ended = true
	case k == protocol.KindContinue && len(data) == 2:
		s.Job.LastContinue = data[1]
	case k == protocol.KindTTYBackground && len(data) == 1:
		s.Job.Background = data[0] != 0
	case k == protocol.KindTTYKeys && len(data) == 1:
		s.Job.Keys = data[0] != 0
	case k == protocol.KindMigrationAck && len(data) == 1:
		s.CanKeepLink = true
	}
	s.frameSize = len(frame)
}

// noteSent applies a frame to the caller.
func (s *State) noteSent(frame []byte) {
	s.Sent += uint64(len(frame))
	switch k, data := protocol.Kind(frame[0]), frame[protocol.HeadSize:]; {
	case k == protocol.KindCredit && len(data) == 4:
		s.Input.Acked += uint64(binary.BigEndian.Uint32(data))
	case k == protocol.KindCredit && len(data) == 8:
		s.Input.Acked = binary.BigEndian.Uint64(data)
	case k == protocol.KindStopped:
		s.Job.Stopped, s.Job.LastStop = true, data[1]
	case k == protocol.KindContinued:
		s.Job.Stopped = false
	case k == protocol.KindTTYWanted:
		s.Job.Keys = false
	case k == protocol.KindStdin:
		s.Handover.Returned += len(data)
	case k == protocol.KindStdinEOF:
		s.Handover.ReturnedEOF = true
	case k == protocol.KindMigration && s.Handover.Committed:
		s.Handover.Event = data[0]
	case k == protocol.KindExit:
		s.ExitSent = true
	case k == protocol.KindError:
		s.failed = true
	}
}
