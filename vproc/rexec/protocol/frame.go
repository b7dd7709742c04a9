package protocol

import (
	"fmt"
	"io"

	"golang.org/x/sys/unix"

	"ssi/internal/resume"
)

// Sizes in bytes. Frames have the format of package resume; StdinWindow limits the input in flight.
const (
	HeadSize    = resume.HeadSize
	MaxData     = resume.MaxData
	StdinWindow = 1 << 20
)

// Kind is the type of a frame. The values are part of the wire format and must never change.
type Kind byte

// Frame kinds, with their direction and payload.
const (
	KindStdin    Kind = iota + 1 // to the command: bytes
	KindStdinEOF                 // to the command
	KindWindow                   // to the command: rows, columns (2 bytes each)
	KindSignal                   // to the command: signal (1 byte)
	// to the command: flags of proc.MsgContinue and a sequence number (1 byte each). Without a terminal, the number
	// identifies the stop to end, or is 0 for any stop.
	KindContinue
	KindStdout // to the caller: data, or empty for EOF; see HeldStdout
	KindStderr // to the caller: data, or empty for EOF
	// to the caller: the bytes of stdin just consumed (4 bytes) or, before KindExit, the total (8 bytes)
	KindCredit
	// to the caller: the signal and a sequence number (1 byte each). The number identifies the last KindContinue if
	// there is a terminal, and otherwise the stop.
	KindStopped
	KindExit  // to the caller: code, signal, core (1 byte each)
	KindError // to the caller, last frame: a Failure
	// to the caller. After KindExit: all outputs are closed. Before KindExit, with 1 byte: the outputs that other
	// processes hold, as HeldStdout and HeldStderr.
	KindClosed
	KindContinued // to the caller: the command has continued
	KindAwake     // from the caller to its own node: acknowledges KindContinued
	KindPlaced    // to the caller, before any output: the command has the caller's PID
	KindInfo      // to the command: a signal and its sender; see InfoFrame
	KindGone      // from the caller's node: the process with this PID (4 bytes) has exited
	KindKilled    // from the caller's node: the caller was killed

	// Frames for commands with a Session. They always have the Loose bit.
	KindResume       // from the caller's node, first frame: a ResumeRequest
	KindOpened       // to the caller, first frame of a connection
	KindCallerClosed // from the caller's node, last frame: the caller has closed
	KindStreamFree   // to the caller's node, last frame: the stream can carry another command

	// Frames for the controlling terminal of a command whose stdin or stdout is redirected; see stdio.CommandTTY.
	KindTTYOutput     // to the caller: bytes
	KindTTYModes      // to the caller: the new modes; see AppendTerm
	KindTTYWanted     // to the caller: a process is waiting for input
	KindTTYKeys       // to the command: whether input is available (1 byte)
	KindTTYInput      // to the command: bytes
	KindTTYBackground // to the command: whether the caller is in the background (1 byte)

	// Frames for migrated processes.
	KindChild        // to the command: a child has changed state
	KindWanted       // to the caller: the process is waiting for stdin
	KindHomeShutdown // to the command, last frame: its home node is shutting down

	lastKind = KindHomeShutdown
)

// These frames reuse other kinds with a different payload length, so that older nodes and callers ignore them. Before
// the last KindMigration, the command returns unread input with KindCredit, KindStdin and KindStdinEOF.
const (
	KindMigration  = KindCredit  // to the caller: a migration event
	KindBrokenPipe = KindSignal  // to the command: the Kind of an output that has no reader (1 byte), then 0
	KindUsage      = KindCredit  // to the caller, before KindExit: a usage.Usage
	KindLocks      = KindTTYKeys // to the command: the caller's shared locks, as a JSON array
	// to the command: the attempt number and the state of the input (1 byte each). A caller that can keep the old link
	// open first sends this frame with a 1-byte payload.
	KindMigrationAck = KindWindow
)

// Bits in the KindClosed frame that precedes KindExit. If one held output is closed later while the other is still
// open, an empty frame reports that.
const (
	HeldStdout = 1 << 0
	HeldStderr = 1 << 1
)

// Loose marks frames that a relay inserts into a resumable link.
const Loose = Kind(resume.Loose)

// PutHead writes the header of a frame with n bytes of data to b.
func PutHead(b []byte, k Kind, n int) { resume.PutHead(b, byte(k), n) }

// Frame encodes a frame.
func Frame(k Kind, data ...byte) []byte {
	b := make([]byte, HeadSize, HeadSize+len(data))
	PutHead(b, k, len(data))
	return append(b, data...)
}

// kindOf returns the kind of an encoded frame.
func kindOf(frame []byte) Kind { return Kind(frame[0]) }

// FrameReader reads frames from R. A payload is valid until the next read.
type FrameReader struct {
	R    io.Reader
	in   resume.Reader
	last []byte
}

// Next reads a frame and returns its kind without Loose. It returns io.EOF if the stream ends between frames.
func (f *FrameReader) Next() (Kind, []byte, error) {
	f.in.R = f.R
	b, err := f.in.Next()
	if err != nil {
		return 0, nil, err
	}
	f.last = b
	k, err := ValidKind(b)
	return k, b[HeadSize:], err
}

// Whole returns the last frame, including its header.
func (f *FrameReader) Whole() []byte { return f.last }

// ValidKind checks the kind of an encoded frame and returns it without Loose. Kind 0 belongs to package resume.
func ValidKind(frame []byte) (Kind, error) {
	k := kindOf(frame)
	if k == 0 || k&^Loose > lastKind {
		return 0, fmt.Errorf("%w: kind %d, %d bytes", resume.ErrFrame, k, len(frame)-HeadSize)
	}
	return k &^ Loose, nil
}

// ExitFrame encodes a wait status as a KindExit frame.
func ExitFrame(ws unix.WaitStatus) []byte {
	if ws.Signaled() {
		return Frame(KindExit, 0, byte(ws.Signal()), Flag(ws.CoreDump()))
	}
	return Frame(KindExit, byte(ws.ExitStatus()), 0, 0)
}
