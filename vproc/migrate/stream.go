package migrate

import (
	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/vproc/postcopy"
	"ssi/vproc/rexec/protocol"
)

// Kinds of bulk streams.
const (
	// BulkMigration carries one process. The sequence is: streamHeader, protocol.Request, the head of the image,
	// [frameNeedInodes], the rest of the image, [frameReady], frameCommit or frameAbort, and [frameRunning]. Brackets
	// mark the target's replies; KindError can replace any of them. After [frameReady] there is also a KindInfo for
	// each signal that arrived since the dump. With pre-copy, a provisional image comes first, answered by
	// [frameNeedInodes] and [frameStaged]. If the head offers a template, [frameNeedTemplate] and the template's pages
	// may precede [frameNeedInodes].
	//
	// A direct stream may begin with streamHeader and protocol.Request with flagEarly, an outline and [frameCreated].
	// If the target has created the task, frameKeep and the head of the image follow, or frameRestart. Otherwise, and
	// after frameRestart, the stream starts over.
	BulkMigration = "rexec.moves"
	// BulkCommitQuery carries a CommitQuery, for a migration stream that broke after frameReady.
	BulkCommitQuery = "rexec.doubts"
)

// Frames of a BulkMigration stream.
const (
	frameNeedInodes   = protocol.KindCredit // the numbers of inodes, 4 bytes each
	frameMissingFiles = protocol.KindWanted // replaces frameNeedInodes: serve these inodes and resend the head
	frameNeedTemplate = protocol.KindStdin
	frameCreated      = protocol.KindClosed // 1 if the early task exists, else 0
	frameKeep         = protocol.KindSignal
	frameRestart      = protocol.KindExit
	frameStaged       = protocol.KindAwake
	frameReady        = protocol.KindPlaced
	frameCommit       = protocol.KindContinue
	frameAbort        = protocol.KindKilled
	frameRunning      = protocol.KindContinued
)

// streamHeader starts a BulkMigration stream.
type streamHeader struct {
	Home  id.Node // the node with the surrogate; for a job, the source
	Inode uint64  // inode of the process's pidfd on the source
	Flags uint8
}

// Bits of streamHeader.Flags. Older versions take any of them for flagExact.
const (
	flagExact    = 1 << iota // see protocol.Request.Exact
	flagEarly                // see early.go
	flagPostcopy             // with flagEarly: the source expects to use post-copy
	flagAdopted              // see protocol.Request.Adopted; the version of the image makes older versions refuse it
	flagRecalled             // see protocol.Request.Recalled
)

// dumpTimeout is how long the target waits while the source freezes and dumps the process, and sends the earlier
// members of its job; see awaitPull.
const dumpTimeout = postcopy.Patience + protocol.IdleTimeout + api.MaxJobSize*memberTime
