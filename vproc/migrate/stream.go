package migrate

import (
	"ssi/internal/id"
	"ssi/vproc/rexec/protocol"
)

// More kinds of bulk streams.
const (
	// Moves is that of streams that each carry a process: a journey, a request, the head of its image, [moveLacks],
	// the rest of its image, [moveReady], moveGo or moveBack, [moveRuns], kindInfo for each signal that came
	// meanwhile. What is in brackets the target answers, or kindError. With pre-copy a provisional image comes before
	// that, with its [moveLacks], and [moveStaged].
	BulkMigration = "rexec.moves"
	// Doubts is that of questions whether a process has left, when its stream has ended after moveReady.
	BulkCommitQuery = "rexec.doubts"
)

// The frames of Moves.
const (
	frameNeedInodes   = protocol.KindCredit // the numbers of inodes, 4 bytes each
	frameMissingFiles = protocol.KindWanted // instead of moveLacks, and as that: the head is to come again, with these served
	frameStaged       = protocol.KindAwake
	frameReady        = protocol.KindPlaced
	frameCommit       = protocol.KindContinue
	frameAbort        = protocol.KindKilled
	frameRunning      = protocol.KindContinued
)

// journey is what the target must know of a move beside the command that the process is going to be.
type streamHeader struct {
	Home  id.Node // that has its surrogate
	Inode uint64  // of its pidfd on the node that it leaves
	Exact bool    // see request.exact
}
