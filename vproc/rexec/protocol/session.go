package protocol

import (
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/invocation"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/internal/wire"
	"ssi/vproc/internal/poll"
)

// TokenSize is the length of a token in bytes.
const TokenSize = invocation.TokenSize

// Session identifies a command that outlives its connections. Only its caller may resume it. The caller's node uses
// the PID and pidfd inode to check that the caller is alive.
type Session struct {
	Token  [TokenSize]byte // random, made by the caller; never logged
	Caller int32           // PID, or 0 if the caller's PID namespace is not visible to the node
	Inode  uint64          // inode of the caller's pidfd, which is never reused
}

// NewSession returns the Session for a token and the process that made call.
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

// NodeSession returns a Session whose caller exists for as long as this node runs: PID 1.
func NodeSession(token []byte) (Session, error) {
	pidfd, err := unix.PidfdOpen(1, 0)
	if err != nil {
		return Session{}, err
	}
	defer func() { _ = unix.Close(pidfd) }()
	inode, err := sys.Inode(pidfd)
	return Session{Token: [TokenSize]byte(token), Caller: 1, Inode: inode}, err
}

const sessionSize = TokenSize + 4 + 8

// ResumeRequest is the payload of KindResume. Received is the number of stream bytes that the caller already has.
type ResumeRequest struct {
	Session  Session // may name a different process than before
	UID      uint32
	Received uint64
}

// Revoke is the UID of a ResumeRequest that revokes its token. No user has it, so older versions reply NotFound.
const Revoke = ^uint32(0)

// Frame encodes r as a KindResume frame.
func (r ResumeRequest) Frame() []byte { return Frame(KindResume|Loose, wire.Append(nil, r)...) }

// DecodeRelatives returns the PIDs in the payload of a KindOpened frame.
func DecodeRelatives(b []byte) (relatives []int32) {
	for i := 8; i+4 <= len(b); i += 4 {
		relatives = append(relatives, int32(binary.BigEndian.Uint32(b[i:])))
	}
	return relatives
}

// QueryInterval is how long rexecd waits for a caller or a commit before it queries the other node, and between
// queries.
const QueryInterval = 2 * time.Second

// CallerQuery asks a node whether a caller is alive.
type CallerQuery struct {
	Node    id.Node
	Session Session
}

// Answers to a CallerQuery. A stopped caller cannot reconnect, so if its command is running, the querying node sends
// one byte to have it continued. The earliest versions of ssi do not know CallerStopped.
const (
	CallerGone = iota
	CallerAlive
	CallerStopped
)

// Open returns a pidfd for the caller, or ESRCH if the caller has exited or is a zombie.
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

// CallerState answers a CallerQuery for a local caller.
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

// IsStopped reports whether a process of this node is stopped by a signal.
func IsStopped(pid int32) bool {
	r, ok := proc.RelativesOf(pid)
	return ok && r.State == 'T'
}

// TokenVariable returns the environment entry that ties a surrogate to its migration. Only root can read a surrogate's
// environment.
func TokenVariable(token [TokenSize]byte) string { return fmt.Sprintf("SSI_MOVED=%x", token) }
