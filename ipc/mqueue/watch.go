package mqueue

import (
	"context"
	"errors"
	"maps"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/internal/id"
	"ssi/internal/interrupt"
	"ssi/internal/retry"
)

// level is how full a queue is, in pages of its mirror.
type level int

const (
	empty level = iota
	partly
	full
)

// readable and writable are what poll(2) says of the queue. One of a single message is never both.
func (s *State) readable() bool { return s.Messages > 0 }
func (s *State) writable() bool { return s.Messages < s.MaxMessages }

func (s *State) level() level {
	switch {
	case !s.readable():
		return empty
	case s.writable():
		return partly
	}
	return full
}

// poll changes what the watch of a handle's node waits for. EPOLL_CTL_MOD has it look once.
func (s *home) poll(op int, h *handle) {
	if epoll, ok := s.polls[h.node()]; ok {
		// It fails without memory only; callers that wait ask by themselves after askAgain.
		_ = unix.EpollCtl(epoll, op, h.fd, &unix.EpollEvent{Fd: int32(h.fd),
			Events: unix.EPOLLIN | unix.EPOLLOUT | unix.EPOLLET})
	}
}

// watch sends a node the states of its handles, and each change that a mirror shows, until ctx ends or the node
// watches anew.
func (s *home) watch(ctx context.Context, from id.Node, send func(*State) error) error {
	epoll, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return os.NewSyscallError("epoll_create1", err)
	}
	_ = unix.SetNonblock(epoll, true) // for Go's poller
	f := os.NewFile(uintptr(epoll), "queues")
	defer func() { _ = f.Close() }()
	conn, err := f.SyscallConn()
	if err != nil {
		return err
	}
	s.mu.Lock()
	s.polls[from] = epoll
	for _, h := range s.handles {
		if h.node() == from {
			h.told = nil
			s.poll(unix.EPOLL_CTL_ADD, h)
		}
	}
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		maps.DeleteFunc(s.polls, func(_ id.Node, fd int) bool { return fd == epoll })
	}()
	defer interrupt.By(ctx, f.SetReadDeadline)()
	for events := make([]unix.EpollEvent, 64); ; {
		var n int
		if err := conn.Read(func(uintptr) bool {
			n, _ = unix.EpollWait(epoll, events, 0)
			return n > 0
		}); err != nil {
			return err
		}
		changed, err := s.changes(from, epoll, events[:n])
		for _, st := range changed {
			err = errors.Join(err, send(st))
		}
		if err != nil {
			return err
		}
	}
}

// changes is the news among the handles that have events.
func (s *home) changes(of id.Node, epoll int, events []unix.EpollEvent) (changed []*State, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.polls[of] != epoll {
		return nil, errors.New("the node has started a new watch of its queues")
	}
	for _, e := range events {
		h := s.byFD[int(e.Fd)]
		if h == nil || h.node() != of {
			continue
		}
		was := h.told
		is := s.state(h)
		if was == nil || is.level() != was.level() || is.Armed != was.Armed || is.Fired != was.Fired {
			changed = append(changed, is)
		}
	}
	return changed, nil
}

// follow keeps the mirrors of a home up to date, until its life or ctx ends.
func (q *Queues) follow(ctx, life context.Context, home id.Node) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(life, cancel)()
	for range retry.Until(ctx, time.Millisecond, 200*time.Millisecond) {
		_ = q.host.Transport.Stream(ctx, home, methodWatch, &Request{}, func(item []byte) error { // until it is killed
			var st State
			if err := proto.Unmarshal(item, &st); err != nil {
				return err
			}
			q.mu.Lock()
			m := q.mirrors[st.Handle]
			q.mu.Unlock()
			if m != nil && m.home == home {
				m.show(&st)
			}
			return nil
		})
	}
}

// nodesOf is the other nodes that have a queue open. s.mu is held.
func (s *home) nodesOf(inode uint64) (nodes []id.Node) {
	for _, h := range s.handles {
		if h.inode == inode {
			nodes = append(nodes, h.node())
		}
	}
	slices.Sort(nodes)
	return slices.Compact(nodes)
}
