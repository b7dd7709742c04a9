package devshm

import (
	"cmp"
	"context"
	"errors"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/cluster/iod"
	"ssi/internal/errno"
	"ssi/internal/fuse"
	"ssi/internal/id"
)

// A rename in the root can replace a file of another node. The home of the new file then removes the old one, and
// withholds answers about its names until it has. So the rename takes effect for all nodes at that removal, even if
// the caller's node dies.

// maxReplacements limits the number of such renames in progress at one home. Further ones fail with ENOSPC.
const maxReplacements = 4096

// replacement is the removal of a replaced file.
type replacement struct {
	name []byte
	old  uint64
	err  error // valid once done is closed
	done chan struct{}
}

// replacements is the queue of those removals.
type replacements struct {
	queue chan *replacement

	mu   sync.Mutex   // held during a rename, so that whoever has seen its effect also sees its replacement
	last *replacement // nil before the first
}

// add calls rename and, if it succeeds, queues the removal of a name of the file old.
func (t *replacements) add(name []byte, old uint64, rename func() error) (*replacement, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.queue) == cap(t.queue) {
		return nil, unix.ENOSPC
	}
	if err := rename(); err != nil {
		return nil, err
	}
	t.last = &replacement{name: name, old: old, done: make(chan struct{})}
	t.queue <- t.last
	return t.last, nil
}

// await waits for the queued removals. Call it between using names and answering. It calls blocking before it waits.
func (t *replacements) await(ctx context.Context, blocking func()) error {
	t.mu.Lock()
	last := t.last
	if t.mu.Unlock(); last == nil {
		return nil
	}
	select {
	case <-last.done:
		return nil
	default:
		blocking()
	}
	select {
	case <-last.done:
		return nil
	case <-ctx.Done():
		return errno.New(errno.Unavailable, "", 0, "a file is being replaced: %w", context.Cause(ctx))
	}
}

// replace executes a Rename whose new name is that of a file on another node.
func (s *Server) replace(ctx context.Context, r *Request, blocking func()) error {
	removal, err := s.replacements.add(r.GetName2(), r.GetReplaced(), func() error { return s.giveName(r) })
	if err != nil {
		return err
	}
	if s.replacements.await(ctx, blocking) != nil {
		return unix.EIO
	}
	return removal.err
}

// resumeReplacements queues the removals that the previous daemon may not have finished.
func (s *Server) resumeReplacements(t *outcomeTable) (err error) {
	for caller, n := range t.nodes {
		for _, o := range n.byUnique {
			if old := o.GetReplaced(); old != 0 && s.tmpfs.nodeNamed(fuse.Root, string(o.GetName())) == o.GetAfter() {
				_, full := s.replacements.add(o.GetName(), foreign(cmp.Or(homeOf(old), id.Node(caller)), old),
					func() error { return nil })
				err = cmp.Or(err, full)
			}
		}
	}
	return err
}

// removeReplaced serves the queue until ctx ends.
func (s *Server) removeReplaced(ctx context.Context) {
	for s.host.AwaitMembership(ctx) == nil {
		select {
		case r := <-s.replacements.queue:
			if r.err = s.removeOld(ctx, r); ctx.Err() != nil {
				return
			}
			close(r.done)
		case <-ctx.Done():
			return
		}
	}
}

func (s *Server) removeOld(ctx context.Context, r *replacement) error {
	_, err := s.ask(iod.ThroughOutages(ctx), homeOf(r.old),
		&Request{Op: uint32(fuse.Unlink), Node: fuse.Root, Name: r.name, Only: r.old})
	if err = unlessGone(err); err != nil {
		s.mu.Lock()
		s.duplicates.last = survey{} // the name may have two files
		s.mu.Unlock()
	}
	return err
}

// unlessGone drops the error of removing a file that is gone already, possibly with its node.
func unlessGone(err error) error {
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ESTALE) {
		return nil
	}
	return err
}
