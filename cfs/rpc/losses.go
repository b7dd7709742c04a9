package rpc

import (
	"math/rand/v2"
	"time"

	"golang.org/x/sys/unix"
)

// Losses is the feature by which a server can tell whether a dead node may have had changes.
const Losses Features = 1 << 5

// The operations of Losses, each with its fields.
const (
	// BeginChanges announces that the client may acknowledge changes under any of its write tokens. It is answered
	// once the next server would know that too.
	BeginChanges Op = iota + 96
	// EndChanges (Names) ends BeginChanges: all changes have been sent, except those in the kernel's pages of the
	// files with these handles. It has no answer.
	EndChanges
	// RollCall is a broadcast to the other nodes that may have unsent changes. When it is answered, each of them has
	// responded or has been evicted.
	RollCall
)

// Feature returns the feature that an operation needs, or 0.
func (o Op) Feature() Features {
	switch {
	case o == Trim:
		return Trimming
	case o >= BeginChanges:
		return Losses
	case o >= Grown:
		return Sharing
	}
	return 0
}

// NewLossID returns an ID for a loss. It is odd, unlike those of the following functions.
func NewLossID() uint64 { return rand.Uint64() | 1 }

// SuspectedLossID returns the ID for the possible loss of changes to a file by a node that died at the given time.
// Fsync reports such a loss only if its Time is nonzero and earlier.
func SuspectedLossID(death time.Time) uint64 { return uint64(death.UnixNano()) &^ 1 }

// SuspectedAt returns the time in the ID of a file's loss, and whether it is a SuspectedLossID.
func SuspectedAt(id uint64) (time.Time, bool) { return time.Unix(0, int64(id)), id&1 == 0 }

// Unverified is the Errno of an Fsync if changes to unknown files may have been lost since its nonzero Atime,
// and the file has not changed since then. Count identifies the loss.
const Unverified = unix.ENOTRECOVERABLE

// InheritedLossID returns an ID for a loss in the file system that happened before a server started, but that it finds
// later. server is Attr.Ino of the root in its answers to Hello.
func InheritedLossID(server uint32) uint64 { return uint64(server)<<32 | uint64(rand.Uint32()&^1) }

// InheritedBy reports whether id is an InheritedLossID of the server.
func InheritedBy(id uint64, server uint32) bool { return id&1 == 0 && uint32(id>>32) == server }
