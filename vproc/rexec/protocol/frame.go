package protocol

import (
	"fmt"
	"io"

	"golang.org/x/sys/unix"

	"ssi/internal/resume"
)

// A frame is one of package resume.
const (
	HeadSize    = resume.HeadSize
	MaxData     = resume.MaxData
	StdinWindow = 1 << 20
)

// kind says what a frame is. The numbers travel: append, never renumber.
type Kind byte

const (
	KindStdin    Kind = iota + 1 // to the command: bytes
	KindStdinEOF                 // to the command
	KindWindow                   // to the command: rows, columns (2 bytes each)
	KindSignal                   // to the command: signal (1 byte)
	// to the command: go on; flags of proc.MsgContinue, and number (1 byte each): without a terminal that of the stop
	// it answers, or 0
	KindContinue
	KindStdout // to the caller: bytes; none: closed, see heldStdout
	KindStderr // to the caller: bytes; none: closed
	// to the caller: so many bytes of stdin were taken (4 bytes), or, before kindExit, how many in all (8 bytes)
	KindCredit
	// to the caller: by signal (1 byte); number (1 byte): with a terminal that of the last kindContinue, else of the
	// stop
	KindStopped
	KindExit  // to the caller: code, signal, core (1 byte each)
	KindError // to the caller, and the last: see failure
	// to the caller, after kindExit: all outputs are closed; with a byte, before kindExit: others hold some,
	// heldStdout and heldStderr
	KindClosed
	KindContinued // to the caller: it goes on after a stop
	KindAwake     // from the caller, for its own node: it has read kindContinued
	KindPlaced    // to the caller, before the output: the command has its PID
	KindInfo      // to the command: a signal and who sent it, see infoFrame
	KindGone      // from the caller's node: the process with this PID (4 bytes) has ended there
	KindKilled    // from the caller's node: the caller was killed

	// These are of commands that outlive connections, and always loose; see bond.
	KindResume       // from the caller's node, and the first: go on with a command
	KindOpened       // to the caller, and the first of a connection
	KindCallerClosed // from the caller's node, and the last: the caller has closed
	KindStreamFree   // to the caller's node, and the last: the stream is free for another command

	// These are of the controlling terminal of a command whose stdin or stdout is something
	// else; see commandTTY.
	KindTTYOutput     // to the caller: bytes
	KindTTYModes      // to the caller: as they shall be, see appendTerm
	KindTTYWanted     // to the caller: somebody waits for input
	KindTTYKeys       // to the command: there is input (1 byte: 1), or no more (0)
	KindTTYInput      // to the command: bytes
	KindTTYBackground // to the command: the caller is in the background (1 byte: 1), or not (0)

	// These are of processes that have moved.
	KindChild        // to the command: a childNews
	KindWanted       // to the caller: it waits for its standard input
	KindHomeShutdown // to the command, and the last: its home ends

	lastKind = KindHomeShutdown
)

// What was added since are frames that older nodes and callers take for others of a wrong length, and pass
// over. Before the last moveNews, kindCredit, kindStdin and kindStdinEOF tell the caller what the command has not
// read.
const (
	KindMigration    = KindCredit  // to the caller: a moveNews
	KindBrokenPipe   = KindSignal  // to the command: nobody reads the output of this kind (1 byte); 0
	KindUsage        = KindCredit  // to the caller, before kindExit: a usage.Usage
	KindLocks        = KindTTYKeys // to the command: the CFS locks of its caller, as a JSON array of callerLock
	KindMigrationAck = KindWindow  // to the command: its Try, and what becomes of the input at home (1 byte each);
	// before that with one byte, if the caller knows moveBranch
)

// Bits of kindClosed before kindExit. After kindExit an output that others held and the
// last of them has closed, while the other one is open, is told by a frame without data.
const (
	HeldStdout = 1 << 0
	HeldStderr = 1 << 1
)

// loose is the bit in the kind of frames that a relay adds to those of a lasting link.
const Loose = Kind(resume.Loose)

// putHead writes the header of a frame with n bytes of data to b.
func PutHead(b []byte, k Kind, n int) { resume.PutHead(b, byte(k), n) }

// frame makes a whole frame of data.
func Frame(k Kind, data ...byte) []byte {
	b := make([]byte, HeadSize, HeadSize+len(data))
	PutHead(b, k, len(data))
	return append(b, data...)
}

// kindOf is the kind of a whole frame.
func kindOf(frame []byte) Kind { return Kind(frame[0]) }

// frameReader reads frames; the data of one is valid until the next.
type FrameReader struct {
	R    io.Reader
	in   resume.Reader
	last []byte
}

// next reads one frame; its kind is told without loose. io.EOF means that the stream
// ended between frames.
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

// whole is the last frame with its header.
func (f *FrameReader) Whole() []byte { return f.last }

// validKind is the kind of a whole frame without loose; 0 is what package resume adds.
func ValidKind(frame []byte) (Kind, error) {
	k := kindOf(frame)
	if k == 0 || k&^Loose > lastKind {
		return 0, fmt.Errorf("%w: kind %d, %d bytes", resume.ErrFrame, k, len(frame)-HeadSize)
	}
	return k &^ Loose, nil
}

// exitFrame tells how a command ended.
func ExitFrame(ws unix.WaitStatus) []byte {
	if ws.Signaled() {
		return Frame(KindExit, 0, byte(ws.Signal()), Flag(ws.CoreDump()))
	}
	return Frame(KindExit, byte(ws.ExitStatus()), 0, 0)
}
