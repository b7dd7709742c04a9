package devshm

import (
	"context"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/cfs/journal"
	"ssi/internal/errno"
	"ssi/internal/fuse"
	"ssi/internal/id"
	"ssi/internal/sys"
)

const (
	// opOutcome asks for the outcome of Request.Origin. A node that records none answers with an error number.
	opOutcome = opShare + 25
	// maxRepeats is the maximum number of restarts of a home node's iod that one change outlasts.
	maxRepeats = 16
)

// origins identifies the kernel's requests that must not be executed twice.
type origins struct {
	mount, started uint64 // see Origin

	mu      sync.Mutex
	pending []uint64 // sorted
}

// restoreOutcomes opens the outcomeTable. A mount that an earlier release has made has none.
func (s *Server) restoreOutcomes() {
	table := &outcomeTable{}
	err := openJournal(s.host.Keep, keptOutcomes, func(j *journal.Table) error {
		var st unix.Statx_t
		if err := unix.Statx(int(j.File().Fd()), "", unix.AT_EMPTY_PATH, unix.STATX_BTIME, &st); err != nil {
			return err
		}
		s.origins.mount, s.origins.started = uint64(st.Btime.Sec)<<30|uint64(st.Btime.Nsec), uint64(sys.Monotonic())
		if err := table.restore(j, s.tmpfs.examine); err != nil {
			return err
		}
		return s.resumeReplacements(table)
	})
	if err == nil {
		s.tmpfs.outcomes = table
	} else if !s.legacy {
		s.host.Log.Warn("a change in /dev/shm can fail if iod is killed", "op", "devshm", "err", err)
	}
}

// beginOrigin returns the origin of a request, or nil if this node records no outcomes. It must be called before
// Detach, because it relies on the kernel's order: first all resent requests, and then new ones with rising numbers.
func (s *Server) beginOrigin(r *fuse.Request) (_ *Origin, answered func()) {
	if s.tmpfs.outcomes == nil {
		return nil, func() {}
	}
	o, unique := &s.origins, r.Unique
	o.mu.Lock()
	defer o.mu.Unlock()
	from := &Origin{Node: uint32(s.host.Self), Mount: o.mount, Started: o.started, Unique: unique}
	if !r.Resent {
		from.AnsweredBelow, from.Pending = unique, slices.Clone(o.pending)
	}
	i, _ := slices.BinarySearch(o.pending, unique)
	o.pending = slices.Insert(o.pending, i, unique)
	return from, func() {
		o.mu.Lock()
		defer o.mu.Unlock()
		o.pending = slices.DeleteFunc(o.pending, func(other uint64) bool { return other == unique })
	}
}

// serveOutcome answers opOutcome.
func (s *Server) serveOutcome(from *Origin) *Reply {
	if s.tmpfs.outcomes == nil {
		return &Reply{Errno: uint32(unix.ENOSYS)}
	}
	o, err := s.tmpfs.outcomes.find(from)
	return &Reply{Outcome: o, Errno: uint32(sys.Errno(err))}
}

// repeatable reports whether a change is safe to repeat at a home node (0 for this one).
func (s *Server) repeatable(ctx context.Context, home id.Node, r *Request) bool {
	if identified := r.GetOrigin() != nil || r.GetOnly() != 0; !identified || home == 0 {
		return identified
	}
	_, err := s.ask(ctx, home, &Request{Op: uint32(opOutcome)})
	return err == nil
}

// askOnce has another node execute a change exactly once.
func (s *Server) askOnce(ctx context.Context, home id.Node, r *Request, reply *Reply) (err error) {
	for range maxRepeats {
		err = s.host.Once(ctx, home, methodDo, r, reply)
		if !errno.Is(err, errno.NotFound) || !s.repeatable(ctx, home, r) {
			break
		}
	}
	return err
}

// earlierOutcome returns the outcome of a change of names that the previous daemon has made, and the node (0 for this
// one) that has it. Other nodes are asked only if the change may have concerned their files.
func (q request) earlierOutcome(foreign bool) (*Outcome, id.Node, error) {
	if !q.Resent || q.origin == nil {
		return nil, 0, nil
	}
	if o, err := q.s.tmpfs.outcomes.find(q.origin); o != nil || err != nil || !foreign {
		return o, 0, err
	}
	q.Detach()
	replies, err := q.s.askOthers(q.ctx, &Request{Op: uint32(opOutcome), Origin: q.origin})
	for home, reply := range replies {
		if reply.GetOutcome() != nil {
			return reply.GetOutcome(), home, nil
		}
	}
	return nil, 0, err
}
