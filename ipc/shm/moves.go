package shm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/call"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/ipc/dsm"
)

// A segment can move to another node while no process that runs has it attached. Package sysv directs the move, and
// this file copies the pages. "Home" in this package means the node that has the segment now.

const (
	// maxExtent is the number of bytes that ReadNext returns at most.
	maxExtent = 1 << 20
	// forgetTime is how long an arriving segment waits for the end of the object that it had here before.
	forgetTime = 3 * time.Second
)

// errMoved says that a node may not have a segment any more.
var errMoved = errors.New("the segment has moved")

// Places knows which node has a segment.
type Places interface {
	// Guess returns the node that probably has it.
	Guess(identifier int32) id.Node
	// Search returns the node that has it, or 0.
	Search(ctx context.Context, identifier int32) (id.Node, error)
	// Enter waits while it is moving. It returns nil if the segment may be on another node. Otherwise the segment
	// stays until leave is called.
	Enter(ctx context.Context, identifier int32) (leave func(), _ error)
	// Moving reports whether it is arriving or leaving, and whether it has left.
	Moving(identifier int32) (moving, gone bool)
}

// fixed is the Places of a node without package sysv.
type fixed struct{}

func (fixed) Guess(identifier int32) id.Node                 { return call.Home(identifier) }
func (fixed) Search(context.Context, int32) (id.Node, error) { return 0, nil }
func (fixed) Enter(context.Context, int32) (func(), error)   { return func() {}, nil }
func (fixed) Moving(int32) (moving, gone bool)               { return false, false }

// SetPlaces lets segments move. It is called before Run.
func (s *Service) SetPlaces(p Places) {
	s.places = p
	s.pages.Withhold(func(name string) bool {
		moving, gone := p.Moving(identifierOf(dsm.Key{Name: name}))
		return strings.HasPrefix(name, prefix) && (moving || gone)
	})
}

// has reports whether this node's kernel has a segment that other nodes can use.
func (s *Service) has(identifier int32) bool {
	_, gone := s.places.Moving(identifier)
	_, err := describe(identifier)
	return call.Home(identifier) != 0 && !gone && err == nil
}

// serveAttach serves Attach.
func (s *Service) serveAttach(ctx context.Context, u *Use) (*Answer, error) {
	leave, err := s.places.Enter(ctx, u.GetIdentifier())
	if err != nil {
		return nil, err
	} else if leave == nil {
		return &Answer{Errno: uint32(unix.EINVAL), Moved: true}, nil
	}
	defer leave()
	return s.attached(ctx, u)
}

// opens returns the object of a segment, which it gives an anchor. The caller closes the object.
func (s *Service) opens(identifier int32, change func(*segment)) (*dsm.Object, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	d, err := describe(identifier)
	if err != nil {
		return nil, err
	}
	g, err := s.keep(identifier, &d)
	if err != nil {
		return nil, fmt.Errorf("it cannot be shared with other nodes: %w", err)
	}
	change(g)
	return s.pages.Find(g.object.Key), nil
}

// Export fails unless this node has all pages of a segment, and only the processes of a job have it attached. Unless
// this is a dry run, Places must already report the segment as moving.
func (s *Service) Export(ctx context.Context, identifier int32, job []int32, dryRun bool) error {
	o, err := s.opens(identifier, func(*segment) {})
	if err != nil {
		return err
	}
	defer o.Close()
	if !dryRun {
		if err := o.AwaitCalls(ctx); err != nil {
			return err
		}
	}
	for range 2 { // a process may fork and exit during one scan
		for pid := range o.Users() {
			if !slices.Contains(job, int32(pid)) {
				return fmt.Errorf("process %d has it attached", pid)
			}
		}
	}
	state := o.State()
	for range retry.Until(ctx, time.Millisecond, 20*time.Millisecond) {
		if state = o.State(); state.Lost {
			return errors.New("some of its pages are lost")
		} else if state.Native {
			return nil
		}
		for _, node := range state.Members { // one that has detached it is about to leave
			if n, _ := s.countOn(ctx, node, &Use{Identifier: identifier}); n > 0 {
				return fmt.Errorf("a process on node %d has it attached", node)
			}
		}
	}
	return errors.New("other nodes have not returned its pages")
}

// ReadNext returns the first data of an exported segment at or after an offset. There is none at the end.
func (s *Service) ReadNext(identifier int32, from int64) (at int64, data []byte, err error) {
	o := s.pages.Find(keyOf(s.host.Self, identifier))
	if o == nil {
		return 0, nil, unix.EIDRM
	}
	defer o.Close()
	if at, err = o.File().Seek(from, unix.SEEK_DATA); errors.Is(err, unix.ENXIO) {
		return 0, nil, nil
	} else if err != nil {
		return 0, nil, err
	}
	end, err := o.File().Seek(at, unix.SEEK_HOLE)
	if err != nil {
		return 0, nil, err
	}
	data = make([]byte, min(end-at, maxExtent))
	_, err = io.ReadFull(io.NewSectionReader(o.File(), at, end-at), data)
	return at, data, err
}

// Import fills a new segment of this node. d describes the original, and next calls ReadNext on its node.
func (s *Service) Import(ctx context.Context, identifier int32, d *unix.SysvShmDesc,
	next func(from int64) (at int64, data []byte, _ error)) error {
	if err := s.awaitForgotten(ctx, identifier); err != nil {
		return err
	}
	o, err := s.opens(identifier, func(g *segment) { g.lastPID, g.attached, g.detached = d.Lpid, d.Atime, d.Dtime })
	if err != nil {
		return err
	}
	defer o.Close()
	for from := int64(0); ; {
		at, data, err := next(from)
		if err == nil && len(data) > 0 {
			_, err = o.File().WriteAt(data, at)
		}
		if from = at + int64(len(data)); err != nil || len(data) == 0 {
			return err
		}
	}
}

// awaitForgotten waits until this node has no object with the name of a segment. It would have another file.
func (s *Service) awaitForgotten(ctx context.Context, identifier int32) error {
	s.Forget(identifier)
	limited, cancel := context.WithTimeout(ctx, forgetTime)
	defer cancel()
	for range retry.Until(limited, time.Millisecond, 20*time.Millisecond) {
		o := s.pages.Find(keyOf(s.host.Self, identifier))
		if o == nil {
			return nil
		}
		o.Close()
	}
	return cmp.Or(context.Cause(ctx), fmt.Errorf("node %d still has an earlier copy of it", s.host.Self))
}

// Forget gives up the anchor and the object of a segment that has left.
func (s *Service) Forget(identifier int32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if g := s.segments[identifier]; g != nil {
		g.letGo()
		g.object.EndLeases()
		g.object.Close()
		delete(s.segments, identifier)
	}
	delete(s.lastPIDs, identifier)
}
