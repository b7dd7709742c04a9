package sysv

import (
	"bytes"
	"context"
	"encoding/binary"
	"maps"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cluster/ics"
	"ssi/internal/call"
	"ssi/internal/errno"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

// The source of a move blocks the object and sends its contents. The target decides whether the move takes place.

// departTime limits each wait of a move for the users of its object, and for the previous move.
const departTime = 4 * time.Second

// departure is a request of the target of a move.
type departure struct {
	Object object
	Token  uint64
	Job    []int32 // see api.FetchSysV
	DryRun bool
}

// release is the outcome of a move on its source.
type release struct {
	Kept        bool   // the source has not given up the object
	Description []byte // the last one, if it is known
}

// extent is some bytes of a segment. In a request, At is where to look for the next ones.
type extent struct {
	departure
	At   int64
	Data []byte // empty at the end
}

// lockMove serializes the steps of the moves of an object on this node.
func (s *Service) lockMove(ctx context.Context, o object) (unlock func(), _ error) {
	for range retry.Until(ctx, 100*time.Microsecond, 5*time.Millisecond) {
		if _, busy := s.moving.LoadOrStore(o, nil); !busy {
			return func() { s.moving.Delete(o) }, nil
		}
	}
	return nil, context.Cause(ctx)
}

// lockIdle is lockMove after any move of the object that has another token has ended.
func (s *Service) lockIdle(ctx context.Context, o object, token uint64) (unlock func(), _ error) {
	ctx, cancel := context.WithTimeout(ctx, departTime)
	defer cancel()
	for range retry.Until(ctx, time.Millisecond, 20*time.Millisecond) {
		unlock, err := s.lockMove(ctx, o)
		if err != nil {
			break
		} else if m := s.places.moveOf(o); m.Phase == "" || m.Token == token {
			return unlock, nil
		}
		unlock()
	}
	return nil, refusal("its previous move has not ended on node %d", s.host.Self)
}

// depart serves methodDepart. After an error, resolve unblocks the object.
func (s *Service) depart(ctx context.Context, d departure) (c contents, _ error) {
	o := d.Object
	switch {
	case o.home() == 0:
		return c, refusal("it is local to its node")
	case turnOf(o.identifier) == reservedTurn:
		return c, refusal("its node may use the identifier again after a reboot")
	}
	unlock, err := s.lockIdle(ctx, o, d.Token)
	if err != nil {
		return c, err
	}
	defer unlock()
	ctx, cancel := context.WithTimeout(ctx, departTime)
	defer cancel()
	m := move{Phase: leaving, Peer: ics.Caller(ctx).Node, Token: d.Token, Job: len(d.Job) > 0}
	if before := s.places.moveOf(o); before.Phase == left || before.Closed {
		return c, refusal("it has left") // this is a late copy of the request
	}
	if !d.DryRun {
		if err := s.places.setMove(o, m); err != nil {
			return c, err
		} else if s.places.quiesce(ctx, o) != nil {
			return c, refusal("a call on it does not end")
		}
	}
	var segment unix.SysvShmDesc
	switch o.place() {
	case semaphores:
		err = s.checkSet(ctx, o, d.DryRun)
	case segments:
		var exists bool
		if segment, exists = s.segment(ctx, o.identifier); !exists {
			return c, refusal("it has been removed")
		} else if err = s.segments.Export(ctx, o.identifier, d.Job, d.DryRun); err != nil {
			err = refusal("%v", err)
		}
	}
	if err == nil {
		c, err = s.capture(o)
	}
	if c.Segment = segment; err != nil || d.DryRun {
		return c, err
	}
	m.Description, m.Digest = c.Description, c.digest(o)
	return c, s.places.setMove(o, m)
}

// checkSet fails if a semaphore set has state that cannot move.
func (s *Service) checkSet(ctx context.Context, o object, dryRun bool) error {
	s.undo.mu.Lock()
	processes := slices.Collect(maps.Values(s.undo.processes))
	s.undo.mu.Unlock()
	for _, p := range processes {
		var all []sys.Adjustment
		var failed error
		err := p.take(ctx, false)
		if err == nil {
			err = p.adjust(func(do sys.Semop) { all, failed = do.List() })
		}
		if errno.Is(err, errno.Stale) { // it has ended
			continue
		} else if err != nil || failed != nil {
			return refusal("the SEM_UNDO adjustments of process %d cannot be read", p.key.pid)
		}
		if slices.ContainsFunc(all, func(a sys.Adjustment) bool { return a.Set == int(o.identifier) && a.By != 0 }) {
			return refusal("process %d has a SEM_UNDO adjustment on it", p.key.pid)
		}
	}
	for range s.undo.applying.Range {
		return refusal("the SEM_UNDO adjustments of a process are being applied")
	}
	for i := 0; !dryRun && i < countOf(o.describe()); i++ {
		for _, command := range [...]uint64{call.GetNCnt, call.GetZCnt} {
			if system(unix.SYS_SEMCTL, [6]uint64{uint64(o.identifier), uint64(i), command}, 0, nil) > 0 {
				return refusal("a process on node %d is waiting for it", s.host.Self)
			}
		}
	}
	return nil
}

// readExtent serves methodRead.
func (s *Service) readExtent(_ context.Context, e extent) (_ extent, err error) {
	if m := s.places.moveOf(e.Object); m.Phase != leaving || m.Token != e.Token {
		return extent{}, refusal("the move was aborted")
	}
	e.At, e.Data, err = s.segments.ReadNext(e.Object.identifier, e.At)
	return e, err
}

// releaseObject serves methodRelease.
func (s *Service) releaseObject(ctx context.Context, d departure) (release, error) {
	unlock, err := s.lockMove(ctx, d.Object)
	if err != nil {
		return release{}, err
	}
	defer unlock()
	switch m := s.places.moveOf(d.Object); {
	case m.Token != d.Token:
		return release{Kept: m.Phase != left && d.Object.describe() != nil}, nil
	case m.Phase == left:
		return release{Description: m.Description}, s.removeOriginal(ctx, d.Object)
	default:
		return s.giveUp(ctx, d.Object, m)
	}
}

// giveUp removes the original, unless it has changed and no job depends on the copy. It can change only through calls
// that are not intercepted: those of services, and those on the object's home node.
func (s *Service) giveUp(ctx context.Context, o object, m move) (release, error) {
	if now := o.describe(); now != nil && !m.Closed {
		m.Description, m.Closed = now, true
		if err := s.places.setMove(o, m); err != nil {
			return release{}, err
		}
	}
	unclaim, err := s.claimKey(ctx, o)
	if err != nil {
		return release{}, err
	}
	defer unclaim()
	if !m.Job {
		closed := slices.Clone(m.Description)
		binary.NativeEndian.PutUint32(closed[offMode:], 0)
		layouts()[o.place()].control(o.identifier, unix.IPC_SET, closed) // capture notices a removal
		if now, err := s.capture(o); err != nil || !bytes.Equal(now.digest(o), m.Digest) {
			return release{Kept: true}, s.keepOriginal(o, m)
		}
	}
	m.Phase = left
	s.complain(s.places.setMove(o, m))
	s.remove(o)
	return release{Description: m.Description}, nil
}

// claimKey waits for the calls that are about to look up the key of an object in this kernel, and delays others.
func (s *Service) claimKey(ctx context.Context, o object) (release func(), _ error) {
	description := o.describe()
	if description == nil || word32(description, offKey) == unix.IPC_PRIVATE {
		return func() {}, nil
	}
	keys, name := s.kinds[o.place()].keys, keyName(int32(word32(description, offKey)))
	_, release, err := keys.Claim(ctx, name)
	keys.Moved(name)
	return release, err
}

// remove removes an object from this kernel.
func (s *Service) remove(o object) {
	layouts()[o.place()].control(o.identifier, unix.IPC_RMID, nil) // fails only if it has been removed
	if o.place() == segments {
		s.segments.Forget(o.identifier)
	}
}

// removeOriginal repeats the removal, which the previous iod may not have made.
func (s *Service) removeOriginal(ctx context.Context, o object) error {
	unclaim, err := s.claimKey(ctx, o)
	if err == nil {
		defer unclaim()
		s.remove(o)
	}
	return err
}

// keepOriginal aborts a move on its source.
func (s *Service) keepOriginal(o object, m move) error {
	if m.Closed {
		layouts()[o.place()].control(o.identifier, unix.IPC_SET, slices.Clone(m.Description)) // or it is removed
	}
	return s.places.update(func(r *record) {
		if delete(r.Moves, o); o.describe() != nil {
			delete(r.Away, o)
		}
	})
}

// resolveDeparture ends a move on its source, once the target has ended it or has died.
func (s *Service) resolveDeparture(ctx context.Context, o object, m move) {
	if _, err := s.host.View(ctx); err != nil {
		return
	}
	w, err := request[whereabouts](ctx, s, m.Peer, methodWhere, o)
	if err != nil && s.host.Life(m.Peer).Err() == nil || w.Token == m.Token {
		return
	}
	unlock, err := s.lockMove(ctx, o)
	if err != nil {
		return
	}
	defer unlock()
	now := s.places.moveOf(o)
	if now.Token != m.Token {
		return
	}
	if now.Phase == leaving && (!w.Has || w.Token != 0) {
		s.complain(s.keepOriginal(o, now))
		return
	}
	if now.Phase == leaving { // the target has committed while this node was declared dead
		now.Phase = left
		s.complain(s.places.setMove(o, now))
	}
	if s.removeOriginal(ctx, o) == nil && o.describe() == nil {
		s.complain(s.places.update(func(r *record) { delete(r.Moves, o); delete(r.Creators, o) }))
	}
}
