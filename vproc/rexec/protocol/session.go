package protocol

import (
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/internal/wire"
	"ssi/vproc/internal/poll"
)

// tokenSize is the length of a token in bytes.
const TokenSize = 16

// bond names a command that outlives its connections to its caller, who alone may go on
// with it. The caller's node tells by PID and pidfd whether that one still lives.
type Session struct {
	Token  [TokenSize]byte // random, made by the caller; never logged
	Caller int32           // PID; 0: it is of a PID namespace that the node does not see
	Inode  uint64          // of its pidfd, which no other process has had
}

// bondOf is the bond of a command with the process that calls.
func NewSession(call *api.Call, token []byte) (b Session, err error) {
	b = Session{Token: [TokenSize]byte(token), Caller: call.Peer.PID}
	if b.Caller == 0 {
		return b, nil
	}
	pidfd, err := call.PeerPidfd()
	if err != nil {
		return b, err
	}
	defer func() { _ = unix.Close(pidfd) }()
	b.Inode, err = sys.Inode(pidfd)
	return b, err
}

const sessionSize = TokenSize + 4 + 8

// resumption is what kindResume carries: who wants to go on with which command, and how
// much of its stream has arrived there.
type ResumeRequest struct {
	Session  Session // the caller may be another process than before
	UID      uint32
	Received uint64
}

func (r ResumeRequest) Frame() []byte { return Frame(KindResume|Loose, wire.Append(nil, r)...) }

// decodeKin reads the processes of kindOpened.
func DecodeRelatives(b []byte) (relatives []int32) {
	for i := 8; i+4 <= len(b); i += 4 {
		relatives = append(relatives, int32(binary.BigEndian.Uint32(b[i:])))
	}
	return relatives
}

// askAfter is how long rexecd waits for a caller or a commit before it queries the other node, and between queries.
const QueryInterval = 2 * time.Second

// ask is the question whether a caller still lives.
type CallerQuery struct {
	Node    id.Node
	Session Session
}

// What a node answers about a caller. One that is stopped cannot connect again: the asker sends a byte if it
// should, because its command is not stopped. Nodes of the first versions know the first two.
const (
	CallerGone = iota
	CallerAlive
	CallerStopped
)

// open opens a pidfd of the caller. The error is ESRCH if it has ended, a zombie included.
func (s *Session) Open() (pidfd int, err error) {
	if s.Caller == 0 {
		return -1, unix.ESRCH
	}
	fd, err := unix.PidfdOpen(int(s.Caller), 0)
	if err != nil {
		return -1, err
	}
	if ino, err := sys.Inode(fd); err != nil || ino != s.Inode || poll.Readable(uintptr(fd)) {
		_ = unix.Close(fd)
		return -1, unix.ESRCH
	}
	return fd, nil
}

// callerIs is what a node answers about the caller of a bond.
func CallerState(b Session) byte {
	fd, err := b.Open()
	switch {
	case errors.Is(err, unix.ESRCH), errors.Is(err, unix.EINVAL):
		return CallerGone
	case err == nil:
		_ = unix.Close(fd)
	}
	if IsStopped(b.Caller) {
		return CallerStopped
	}
	return CallerAlive
}

// stopped reports whether a process of this node is stopped by a signal.
func IsStopped(pid int32) bool {
	r, ok := proc.RelativesOf(pid)
	return ok && r.State == 'T'
}

// tokenVariable is in the environment of a surrogate, which only root can read, and tells of which move it is.
func TokenVariable(token [TokenSize]byte) string { return fmt.Sprintf("SSI_MOVED=%x", token) }
