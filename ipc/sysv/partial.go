package sysv

import (
	"context"
	"encoding/binary"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/call"
	"ssi/internal/errno"
	"ssi/internal/gate"
	"ssi/internal/id"
)

// Only /proc/TID/status has a caller's supplementary groups, and reading it is a large part of a remote call. So an
// operation is first sent with partial credentials: the effective user and group. The home node executes it if the
// object's mode allows it whatever the other credentials are, and otherwise refuses it without any effect.

// methodTryPartial is methodTry with partial credentials. Earlier releases lack it.
const methodTryPartial = methodTry + "Partial"

const (
	// refusalTime is how long an object gets complete credentials after it has refused partial ones.
	refusalTime = time.Second
	// creatorTime is how long the creator of an object is remembered. An identifier returns after 2^18 creations.
	creatorTime = 100 * time.Millisecond
	cacheSize   = 61
)

// Offsets in struct ipc64_perm.
const offUID, offGID, offCreatorUID, offCreatorGID, offMode = 4, 8, 12, 16, 20

// creators has the creators of recently used sets and queues. A creator never changes, and its groups never matter.
// The zero value is ready to use.
type creators [queues + 1][cacheSize]atomic.Pointer[creator]

type creator struct {
	identifier int32
	uid        uint32
	until      uint64
}

// refusals has the time of the last refusal, for each group of identifiers. The zero value is ready to use.
type refusals [cacheSize]atomic.Uint64

func (r *refusals) of(identifier int32) *atomic.Uint64 { return &r[uint32(identifier)%cacheSize] }

// tryPartial is askFor with partial credentials. It reports false if the caller must ask with complete ones.
func (s *Service) tryPartial(ctx context.Context, c *gate.Call, home id.Node, r *Request) (*Reply, bool, error) {
	reply, err := s.askFor(ctx, c, home, methodTryPartial, r)
	if errno.Is(err, errno.NotFound) || err == nil && reply.GetRefused() {
		s.refusals.of(c.Int(0)).Store(s.clock.now())
		return nil, false, nil
	}
	return reply, true, err
}

// operator identifies the caller of an operation, partially if that is likely to suffice. See Call.Caller for ok.
func (s *Service) operator(c *gate.Call) (who call.Caller, partial, ok bool) {
	if time.Duration(s.clock.now()-s.refusals.of(c.Int(0)).Load()) > refusalTime {
		if who, ok = c.Effective(); ok {
			return who, true, true
		}
	}
	who, ok = c.Caller()
	return who, false, ok
}

// admitsPartial reports whether a request with partial credentials may go to the kernel.
func (s *Service) admitsPartial(o *operation, r *Request) bool {
	place := semaphores
	switch o.nr {
	case unix.SYS_SEMOP:
	case unix.SYS_MSGSND, unix.SYS_MSGRCV:
		place = queues
	default:
		return false
	}
	identifier, now := int32(o.args[0]), s.clock.now()
	known := &s.creators[place][uint32(identifier)%cacheSize]
	if c := known.Load(); c != nil && c.identifier == identifier && c.uid == r.GetUid() && now < c.until {
		return true
	}
	perm := s.kinds[place].describe(identifier)
	if perm == nil || !mayReadAndWrite(perm, r.GetUid(), r.GetGid()) {
		return false
	}
	if binary.NativeEndian.Uint32(perm[offCreatorUID:]) == r.GetUid() {
		known.Store(&creator{identifier, r.GetUid(), now + uint64(creatorTime)})
	}
	return true
}

// mayReadAndWrite reports whether a struct ipc64_perm gives both rights to a user and group, with any supplementary
// groups and without capabilities (ipcperms in ipc/util.c).
func mayReadAndWrite(perm []byte, uid, gid uint32) bool {
	const readWrite = 0o6
	word := func(at int) uint32 { return binary.NativeEndian.Uint32(perm[at:]) }
	mode := word(offMode)
	switch {
	case uid == word(offUID) || uid == word(offCreatorUID):
		mode >>= 6
	case gid == word(offGID) || gid == word(offCreatorGID):
		mode >>= 3
	default:
		mode &= mode >> 3
	}
	return mode&readWrite == readWrite
}
