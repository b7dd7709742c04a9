package sysv

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cluster/ics"
	"ssi/cluster/iod"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

// resolveTime is the longest interval at which a move in progress is checked for its end.
const resolveTime = 50 * time.Millisecond

func (s *Service) handleMoves() {
	t := s.host.Transport
	t.Handle(methodWhere, ics.JSON(s.where))
	t.Handle(methodAnnounce, ics.JSON(s.announced))
	t.Handle(methodHosted, ics.JSON(s.hosted))
	t.Handle(methodDepart, ics.JSON(s.depart))
	t.Handle(methodRead, ics.JSON(s.readExtent))
	t.Handle(methodRelease, ics.JSON(s.releaseObject))
	s.host.API.Handle(api.MethodFetchSysV, forRoot(api.Answers(s.fetch)))
	s.host.API.Handle(api.MethodRecallSysV, forRoot(api.Answers(s.recall)))
	s.host.API.Handle(api.MethodCommitSegments, forRoot(api.Answers(s.commitSegments)))
}

// forRoot is api.Limited for root, without the time limit: a segment can be large.
func forRoot(h api.Handler) api.Handler {
	return func(ctx context.Context, c *api.Call) error {
		if !c.Peer.Root() {
			return errno.New(errno.Permission, c.Method, 0, "only root may do this")
		}
		return h(ctx, c)
	}
}

// startOf returns what distinguishes a process from others that have had its PID, or "" if it has exited.
func startOf(pid int32) string {
	fd, err := unix.PidfdOpen(int(pid), 0)
	if err != nil {
		return ""
	}
	defer func() { _ = unix.Close(fd) }()
	const afterName = 19 // the position of starttime in proc_pid_stat(5)
	stat, _ := proc.File(int(pid), "stat")
	fields := proc.StatFields(stat)
	if len(fields) <= afterName || sys.Events(fd, unix.POLLIN) != 0 {
		return ""
	}
	inode, _ := sys.Inode(fd) // it is unique from Linux 6.9
	return fmt.Sprintf("%s %d", fields[afterName], inode)
}

// awaits reports whether a move has the frozen copy of a process.
func (m move) awaits(pid int32) bool { return m.Tasks[pid] != "" && m.Tasks[pid] == startOf(pid) }

func (m move) awaitsJob() bool {
	for pid := range m.Tasks {
		if m.awaits(pid) {
			return true
		}
	}
	return false
}

func arrivalMarker(pid int32) string { return fmt.Sprint(api.SysVArriving, pid) }

// fetch serves api.MethodFetchSysV.
func (s *Service) fetch(ctx context.Context, f api.FetchSysV) (api.FetchSysV, error) {
	f.Node = s.host.Self
	return f, s.takeOver(ctx, f)
}

func (s *Service) takeOver(ctx context.Context, f api.FetchSysV) error {
	o := object{f.Kind, f.ID}
	if o.place() < 0 || !f.From.Valid() || f.From == s.host.Self || !f.DryRun && (f.PID == 0) != (len(f.Job) == 0) {
		return errRequest
	}
	d := departure{Object: o, Token: 1 + rand.Uint64N(math.MaxUint64), Job: f.Job, DryRun: f.DryRun}
	if f.DryRun {
		c, err := request[contents](ctx, s, f.From, methodDepart, d)
		if err != nil {
			return s.explain(ctx, o, err)
		}
		return errors.Join(s.checkRoom(o, c.Description), s.announce(ctx, announcement{o, 0, true}))
	}
	if m := s.places.moveOf(o); m.Phase == copied && slices.Equal(m.Members, f.Job) && m.awaitsJob() {
		d.Token = m.Token // this is the same attempt, because another could not have got the PIDs
	}
	unlock, err := s.lockIdle(ctx, o, d.Token)
	if err != nil {
		return err
	}
	defer unlock()
	m := s.places.moveOf(o)
	if m.Phase == "" {
		if o.describe() != nil && f.PID == 0 { // the request is being repeated
			return nil
		} else if o.describe() != nil {
			return refusal("its identifier is in use on node %d", s.host.Self)
		} else if m, err = s.copyFrom(ctx, f.From, d); err != nil {
			s.discard(o, m)
			return s.explain(ctx, o, err)
		}
	} else if m.Phase != copied {
		return refusal("the move was aborted")
	}
	if f.PID == 0 {
		return s.commit(ctx, o, m)
	}
	tasks := map[int32]string{f.PID: startOf(f.PID)}
	maps.Copy(tasks, m.Tasks)
	m.Phase, m.Tasks = copied, tasks
	return errors.Join(os.WriteFile(arrivalMarker(f.PID), nil, 0o600), s.places.setMove(o, m))
}

// explain returns a better error for a source that runs an earlier release.
func (s *Service) explain(ctx context.Context, o object, err error) error {
	if better := s.announce(ctx, announcement{o, 0, true}); better != nil {
		return better
	}
	return err
}

// copyFrom blocks an object on its node, and copies it.
func (s *Service) copyFrom(ctx context.Context, from id.Node, d departure) (m move, _ error) {
	o := d.Object
	m = move{Phase: arriving, Peer: from, Token: d.Token, Job: len(d.Job) > 0, Members: d.Job}
	if err := s.places.setMove(o, m); err != nil {
		return m, err
	}
	c, err := request[contents](ctx, s, from, methodDepart, d)
	if err != nil {
		return m, err
	} else if len(c.Description) != s.kinds[o.place()].size {
		return m, errRequest
	}
	if m.Description = c.Description; o.place() == segments {
		s.places.read(func(r *record) { r.Creators[o] = c.Segment.Cpid }) // it is stored with the next phase
	}
	if err := s.announce(ctx, announcement{Object: o}); err != nil {
		return m, err
	} else if err := s.createCopy(ctx, o, c.Description); err != nil {
		return m, err
	} else if o.place() != segments {
		return m, s.fill(o, c)
	}
	return m, s.segments.Import(ctx, o.identifier, &c.Segment, func(at int64) (int64, []byte, error) {
		e, err := request[extent](ctx, s, from, methodRead, extent{departure: d, At: at})
		return e.At, e.Data, err
	})
}

// discard aborts a move on its target.
func (s *Service) discard(o object, m move) {
	k := s.kinds[o.place()]
	k.spend(o.identifier)
	for s.removeOriginal(s.undo.ctx, o) != nil { // it does not depend on other nodes while this one has the key
		if retry.Pause(s.undo.ctx, resolveTime) != nil {
			return
		}
	}
	// A copy that is still attached must stay hidden.
	m.Phase = left
	s.endArrival(o, m, func(r *record) {
		if delete(r.Creators, o); o.describe() != nil {
			r.Moves[o] = m
		}
	})
}

// endArrival forgets a move on its target, and makes another change of the record.
func (s *Service) endArrival(o object, m move, change func(*record)) {
	s.complain(s.places.update(func(r *record) {
		delete(r.Moves, o)
		change(r)
		for pid := range m.Tasks {
			needed := false
			for _, other := range r.Moves {
				needed = needed || other.inProgress() && other.Tasks[pid] != ""
			}
			if !needed {
				_ = os.Remove(arrivalMarker(pid)) // a stale one only costs a question
			}
		}
	}))
}

// commit has the source remove the original, and unblocks the copy. If ctx ends first, resolve does that later.
func (s *Service) commit(ctx context.Context, o object, m move) error {
	m.Phase = committed
	s.complain(s.places.setMove(o, m))
	var r release
	for range retry.Until(ctx, time.Millisecond, time.Second) {
		_, err := s.host.View(ctx)
		if err != nil {
			continue
		}
		r, err = request[release](ctx, s, m.Peer, methodRelease, departure{Object: o, Token: m.Token})
		if err == nil || errors.Is(err, iod.ErrGone) {
			break
		}
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	} else if r.Kept && !m.Job {
		s.discard(o, m)
		return refusal("a process on node %d is using it", m.Peer)
	}
	if len(r.Description) == len(m.Description) {
		m.Description = r.Description
	}
	if err := setAttributes(o, m.Description); err != nil {
		s.host.Log.Warn("a System V object has moved without its permissions", "op", "sysv", "id", o.identifier,
			"err", err)
	}
	s.endArrival(o, m, func(r *record) { delete(r.Away, o); r.hint(o, s.host.Self) })
	hint := func() {
		ctx, cancel := context.WithTimeout(s.undo.ctx, hintTime)
		defer cancel()
		_ = s.announce(ctx, announcement{Object: o, Node: s.host.Self}) // the others can also search
	}
	if !m.Job {
		hint()
	} else { // it is still frozen
		s.undo.begin(hint)
	}
	return nil
}

// commitSegments serves api.MethodCommitSegments.
func (s *Service) commitSegments(ctx context.Context, f api.FetchSysV) (none struct{}, _ error) {
	var moves map[object]move
	s.places.read(func(r *record) { moves = maps.Clone(r.Moves) })
	for o, m := range moves {
		if !m.awaits(f.PID) {
			continue
		}
		unlock, err := s.lockMove(ctx, o)
		if err != nil {
			return none, err
		}
		if now := s.places.moveOf(o); now.Token == m.Token && now.inProgress() {
			err = s.commit(ctx, o, now)
		}
		if unlock(); err != nil {
			return none, err
		}
	}
	return none, nil
}

// recall serves api.MethodRecallSysV.
func (s *Service) recall(ctx context.Context, p api.RecallSysV) (none struct{}, failed error) {
	needed := false
	if s.places.read(func(r *record) { needed = !r.Known || len(r.Away) > 0 }); !needed {
		return none, nil
	} else if _, err := s.host.View(ctx); err != nil {
		return none, err
	}
	hosted, failed := s.askHosted(ctx, s.host.Others())
	for n, all := range hosted {
		for _, o := range all {
			if o.place() == segments && !p.Segments {
				continue
			}
			err := s.takeOver(ctx, api.FetchSysV{From: n, Kind: o.kind, ID: o.identifier, DryRun: p.DryRun})
			if err != nil && o.place() != segments && failed == nil {
				failed = refusal("%s cannot return to node %d: %v",
					api.SysVObject{Kind: o.kind, ID: o.identifier}.Name(), s.host.Self, err)
			}
		}
	}
	return none, failed
}

// resolve ends the moves that no request will end, until ctx ends.
func (s *Service) resolve(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	var busy sync.Map
	for s.places.await(ctx, func() bool { return len(s.places.Moves) > 0 }) == nil {
		moves := maps.Clone(s.places.Moves)
		s.places.mu.Unlock()
		for o, m := range moves {
			if _, is := busy.LoadOrStore(o, nil); is {
				continue
			}
			wg.Go(func() {
				defer busy.Delete(o)
				if m.Phase == leaving || m.Phase == left {
					s.resolveDeparture(ctx, o, m)
				} else {
					s.resolveArrival(ctx, o)
				}
			})
		}
		if retry.Pause(ctx, resolveTime) != nil {
			return
		}
	}
}

func (s *Service) resolveArrival(ctx context.Context, o object) {
	unlock, err := s.lockMove(ctx, o)
	if err != nil {
		return
	}
	defer unlock()
	switch m := s.places.moveOf(o); {
	case m.Phase == committed:
		_ = s.commit(ctx, o, m) // nobody waits for the outcome
	case m.Phase == arriving, m.Phase == copied && !m.awaitsJob():
		s.discard(o, m)
	}
}

// sweepPlaces forgets the creators of segments that were removed.
func (s *Service) sweepPlaces() {
	s.places.read(func(r *record) {
		maps.DeleteFunc(r.Creators, func(o object, _ int32) bool {
			return r.Moves[o].Phase == "" && o.describe() == nil
		})
	})
}
