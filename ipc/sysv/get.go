package sysv

import (
	"context"
	"os"
	"strconv"

	"golang.org/x/sys/unix"

	"ssi/internal/call"
	"ssi/internal/gate"
	"ssi/internal/retry"
	"ssi/ipc/names"
)

// get handles semget(2), msgget(2) and shmget(2).
func (s *Service) get(ctx context.Context, c *gate.Call) {
	k := s.kindOf(c.Nr)
	key, flags := c.Int(0), c.Int(k.flags)
	creates := key == unix.IPC_PRIVATE || flags&unix.IPC_CREAT != 0
	identifier, here := k.find(key)
	if here && (!creates && !s.keyMoves(k, key) || call.Home(identifier) == 0) {
		return
	}
	who, ok := c.Caller()
	if !ok || c.LocalView() {
		return
	}
	if key == unix.IPC_PRIVATE {
		s.create(ctx, c, k)
		return
	}
	for misses := 0; misses < 8; { // it may be removed, and made on another node, at any time
		done, moving := s.getKey(ctx, c, k, &who, creates)
		if done {
			return
		} else if !moving {
			misses++
		} else if c.Aside(); !c.MayWait() {
			c.Fail(unix.ENOMEM)
			return
		} else if retry.Pause(ctx, resolveTime/10) != nil {
			return
		}
	}
	c.Fail(unix.ENOENT)
}

// keyMoves reports whether this kernel has a key whose object is moving. A lookup must not wait for that while it has
// a claim, which would delay the move.
func (s *Service) keyMoves(k *kind, key int32) bool {
	identifier, here := k.find(key)
	return here && s.places.moveOf(object{k.name, identifier}).Phase != ""
}

// getKey is not done if the key has gone from where it was found, or its object is moving.
func (s *Service) getKey(ctx context.Context, c *gate.Call, k *kind, who *call.Caller,
	creates bool) (done, moving bool) {
	var found names.Found
	var err error
	if creates {
		c.Aside()
		var release func()
		if found, release, err = k.keys.Claim(ctx, keyName(c.Int(0))); err == nil {
			defer release()
		}
	} else {
		found, err = k.keys.Find(ctx, keyName(c.Int(0)))
	}
	switch {
	case err != nil:
		s.fail(ctx, c, err)
	case found.Node == 0 || found.Node == s.host.Self:
		if _, here := k.find(c.Int(0)); found.Node != 0 && !here || s.keyMoves(k, c.Int(0)) {
			return false, here
		}
		if creates {
			s.create(ctx, c, k)
		}
	case creates && c.Int(k.flags)&unix.IPC_EXCL != 0:
		c.Fail(unix.EEXIST)
	default:
		reply, err := s.ask(ctx, found.Node, methodTry, s.newRequest(c, who))
		if err != nil && s.host.Life(found.Node).Err() != nil || reply.GetValue() == -int64(unix.ENOENT) {
			return false, reply.GetMoved()
		}
		s.conclude(ctx, c, reply, err, 0)
	}
	return true, false
}

// create has the caller's kernel go on with a call that may make an object, with an identifier of this node. It
// returns when that is over.
func (s *Service) create(ctx context.Context, c *gate.Call, k *kind) {
	c.Aside()
	select {
	case k.turn <- struct{}{}:
		defer func() { <-k.turn }()
	case <-ctx.Done():
		return
	}
	next := s.next(ctx, k)
	taken := func() bool { return k.nextID() < 0 }
	if !taken() { // root has chosen one, as criu(8) does, or the previous daemon has
		c.ContinueUntil(ctx, gate.NoLimit, taken) // the claim of a key must outlast its creation
		return
	}
	if err := os.WriteFile(k.nextIDPath(), strconv.AppendUint(nil, uint64(next), 10), 0); err != nil {
		s.host.Log.Warn("a new System V object will be local to this node", "op", k.name+"get", "err", err)
		return
	}
	if !c.ContinueUntil(ctx, gate.NoLimit, taken) {
		// Nobody can take the number back, and it is not for the next object of a service.
		args := [6]uint64{unix.IPC_PRIVATE, 1}
		if identifier := system(k.get, args, 0, nil); identifier >= 0 {
			k.control(int32(identifier), unix.IPC_RMID, nil)
		}
	}
}
