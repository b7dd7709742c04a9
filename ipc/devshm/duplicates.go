package devshm

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
)

// A node that was declared dead rejoins with its files, whose names may have been reused. So each node compares the
// shared names of all members after one has joined. A name that two of them have fails with ENOTUNIQ.

// opSettle is the Request that waits until a node has reached Request.Epoch of the membership, and has finished the
// changes of names that it has begun.
const opSettle = opShare + 17

// survey is the result of such a comparison. It does not change.
type survey struct {
	lives []context.Context   // of the other members
	files map[string][]uint64 // the node IDs under each name that has several
}

// covers reports whether no member has joined since the survey.
func (v *survey) covers(lives []context.Context) bool {
	return !slices.ContainsFunc(lives, func(l context.Context) bool { return !slices.Contains(v.lives, l) })
}

// duplicates is the state of the comparisons. The zero value is ready to use.
type duplicates struct {
	surveying sync.Mutex // held during a comparison

	// Server.mu guards these.
	last   survey
	claims map[chan struct{}]bool // changes of names in progress; each channel is closed when its change ends
}

func (s *Server) otherLives() (lives []context.Context) {
	for _, n := range s.host.Others() {
		lives = append(lives, s.host.Life(n))
	}
	return lives
}

// lastSurvey returns the last survey, and whether it shows that a name has at most one file.
func (s *Server) lastSurvey(name string) (last survey, unique bool) {
	s.mu.Lock()
	last = s.duplicates.last
	s.mu.Unlock()
	return last, last.files[name] == nil && last.covers(s.otherLives())
}

// checkUnique fails if two nodes have a shared file under a name in the root. A rename between nodes causes that
// briefly, so only files that two successive surveys have found count.
func (q request) checkUnique(name string) error {
	s := q.s
	if _, unique := s.lastSurvey(name); unique {
		return nil
	}
	q.Detach()
	for !s.duplicates.surveying.TryLock() { // the holder may be waiting for the end of an outage
		if retry.Pause(q.ctx, 10*time.Millisecond) != nil {
			return unix.EIO
		}
	}
	defer s.duplicates.surveying.Unlock()
	for {
		before, unique := s.lastSurvey(name)
		if unique {
			return nil
		}
		now, err := s.surveyNames(q.ctx)
		if err != nil {
			return unix.EIO
		}
		s.mu.Lock()
		s.duplicates.last = now
		s.mu.Unlock()
		var homes []id.Node
		for _, node := range now.files[name] {
			if slices.Contains(before.files[name], node) {
				homes = append(homes, homeOf(node))
			}
		}
		if len(homes) > 1 {
			s.host.Log.Warn("several nodes have this name in /dev/shm; rename or remove one file under localview",
				"op", "devshm", "name", name, "nodes", fmt.Sprint(homes))
			return unix.ENOTUNIQ
		}
	}
}

// surveyNames compares the shared names of all members, after the changes in progress have ended.
func (s *Server) surveyNames(ctx context.Context) (survey, error) {
	found := survey{lives: s.otherLives(), files: map[string][]uint64{}}
	epoch := uint64(s.host.Epoch())
	if err := s.settle(ctx, epoch); err != nil {
		return found, err
	}
	if _, err := s.askOthers(ctx, &Request{Op: uint32(opSettle), Epoch: epoch}); err != nil {
		return found, err
	}
	theirs, err := s.namesElsewhere(ctx)
	for _, n := range append(theirs, s.listShared(false)...) {
		name, node := string(n.GetName()), n.GetAttr().GetNode()
		if !slices.Contains(found.files[name], node) {
			found.files[name] = append(found.files[name], node)
		}
	}
	maps.DeleteFunc(found.files, func(_ string, nodes []uint64) bool { return len(nodes) < 2 })
	return found, err
}

// beginClaim makes settle wait until end is called.
func (s *Server) beginClaim() (end func()) {
	ended := make(chan struct{})
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.duplicates.claims == nil {
		s.duplicates.claims = map[chan struct{}]bool{}
	}
	s.duplicates.claims[ended] = true
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.duplicates.claims, ended)
		close(ended)
	}
}

// settle serves opSettle.
func (s *Server) settle(ctx context.Context, epoch uint64) error {
	if uint64(s.host.Epoch()) < epoch {
		return errno.New(errno.Unavailable, "", s.host.Self, "epoch %d has not arrived", epoch)
	}
	s.mu.Lock()
	pending := maps.Clone(s.duplicates.claims)
	s.mu.Unlock()
	for ended := range pending {
		select {
		case <-ended:
		case <-ctx.Done():
			return errno.New(errno.Unavailable, "", s.host.Self, "a name is being changed: %w", context.Cause(ctx))
		}
	}
	return nil
}
