package rexec

import (
	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/vproc/migrate"
	"ssi/vproc/rexec/protocol"
)

// Failure reports why a command could not be run, or why its result is unknown.
type Failure = protocol.Failure

// Opener opens bulk streams to other nodes.
type Opener = protocol.Opener

// Aliases for constants of package migrate.
const (
	Moves      = migrate.BulkMigration
	Doubts     = migrate.BulkCommitQuery
	Pages      = migrate.BulkPages
	SIGMIGRATE = migrate.SIGMIGRATE
)

// ErrnoOf calls migrate.ErrnoOf.
func ErrnoOf(cause error) unix.Errno { return migrate.ErrnoOf(cause) }

// MayMove calls migrate.MayMove.
func MayMove(pid id.PID, by api.Peer) error { return migrate.MayMove(pid, by) }
