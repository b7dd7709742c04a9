package mqueue

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"path"
	"slices"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/internal/api"
	"ssi/internal/call"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/sys"
)

// A process that moves gets a mirror on the node that it leaves, which keeps its queue open while it is nowhere, and
// for that one on the target. At the home it gets the queue itself, if the filter there lets its descriptor pass.
//
// Its registration for notification stays with the old handle, and tells nothing, until the process is certain to run
// on the target: then the new handle takes it over, with what has fired it meanwhile.

const opMove = "migrate a message queue"

func refusal(format string, args ...any) error {
	return errno.New(errno.Invalid, "", 0, format, args...)
}

// leave is api.MethodLeaveQueue.
func (q *Queues) leave(ctx context.Context, p api.LeavingQueue) (left api.LeftQueue, err error) {
	if !q.begun(ctx) {
		return left, context.Cause(ctx)
	}
	m := q.mirrorAt(int(p.Holder), p.FD)
	if m == nil {
		handle, registered, err := q.home.adopt(q.host.Self, p)
		if left.Registered = registered; err == nil {
			left.Name, err = q.copyHandle(ctx, q.host.Self, p.User, handle, true)
		}
		return left, err
	}
	if left.Name, err = q.copyHandle(ctx, m.home, m.user, m.handle, false); err != nil {
		return left, err
	}
	m.notifying.Lock()
	defer m.notifying.Unlock()
	m.mu.Lock()
	r := m.registration
	if m.mu.Unlock(); r == nil || !m.heldBy(r) {
		return left, nil
	}
	if left.Registered = r.Who.GetPid(); left.Registered == p.PID {
		r = proto.CloneOf(r)
		r.Leaves, m.leftUntil = m.handle, time.Now().Add(arrivalTime)
		if e := m.note(r); e != 0 {
			return left, e
		}
		left.Registration, err = proto.Marshal(r)
	}
	return left, err
}

// copyHandle makes a mirror for the queue of a handle, which waits for a process. It returns the name of that.
func (q *Queues) copyHandle(ctx context.Context, home id.Node, user uint32, handle string,
	closes bool) (string, error) {
	m, e := q.newMirror(ctx, home, user, &Request{Op: Op_COPY, Name: []byte(handle), Close: closes})
	if e != 0 {
		if closes && home == q.host.Self {
			q.home.release(handle)
		}
		return "", errno.New(errno.Unavailable, opMove, home, "%w", e)
	}
	m.await(arrivalTime)
	return path.Base(m.path()), nil
}

// adopt makes a handle for a queue that a process of this node has open. It tells who is registered for that, too.
func (s *home) adopt(self id.Node, p api.LeavingQueue) (handle string, registered int32, err error) {
	fd, err := unix.Open(fmt.Sprintf("/proc/%d/fd/%d", p.Holder, p.FD), unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return "", 0, err
	}
	defer func() { _ = unix.Close(fd) }() // with O_PATH that ends no registration
	s.mu.Lock()
	defer s.mu.Unlock()
	handle = rand.Text()
	if e := s.copy(fd, &Kept{Handle: handle, Node: uint32(self), Access: p.Access, User: p.User}); e != 0 {
		return "", 0, errno.New(errno.Full, opMove, self, "%w", e)
	}
	if registered = int32(s.handles[handle].registered()); registered == p.PID {
		s.drop(s.handles[handle])
		return "", 0,
			refusal(
				"it is registered for notification by this local message queue, and the " +
					"kernel does not report the sigev_value")
	}
	return handle, registered, nil
}

// release closes a handle of any node.
func (s *home) release(handle string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if h := s.handles[handle]; h != nil {
		s.drop(h)
	}
}

// enter is api.MethodEnterQueue.
func (q *Queues) enter(ctx context.Context, p api.EnteringQueue) (entered api.EnteredQueue, err error) {
	var old mirror
	self := q.host.Self
	passes := slices.IndexFunc(p.Descriptors, func(fd int32) bool { return call.OwnQueue(self, fd) })
	switch {
	case !old.parse(p.Name):
		return entered, refusal("%q is not the name of an open message queue", p.Name)
	case !q.begun(ctx):
		return entered, context.Cause(ctx)
	case passes >= 0 && old.home != self:
		return entered, refusal(
			"descriptor %d is a message queue of node %d, but node %d reserves that number for local queues",
			p.Descriptors[passes], old.home, self)
	case p.Step == api.QueueChecked:
	case passes < 0:
		entered.Name, err = q.copyHandle(ctx, old.home, old.user, old.handle, true)
	case p.Step == api.QueueOpened:
		q.home.release(old.handle)
	default:
		q.home.mu.Lock()
		defer q.home.mu.Unlock()
		h := q.home.handles[old.handle]
		if h == nil {
			return entered, errno.New(errno.NotFound, opMove, self, "the queue was closed during the migration")
		}
		entered = api.EnteredQueue{Path: fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), h.fd), Inode: h.inode,
			Access: h.kept.Access}
	}
	return entered, err
}

// resume is api.MethodResumeQueue.
func (q *Queues) resume(ctx context.Context, p api.ResumingQueue) (own api.OwnRegistration, err error) {
	r := new(Registration)
	if err := proto.Unmarshal(p.Registration, r); err != nil {
		return own, refusal("a registration for notification is damaged: %w", err)
	} else if !q.begun(ctx) {
		return own, context.Cause(ctx)
	}
	old := r.Leaves
	if r.Call, r.Leaves = 0, ""; r.identify() != 0 {
		return own, nil //nolint:nilerr // it was killed
	}
	sender := &Who{Uid: nobody} // if it cannot be registered it is notified, and so learns of that
	if m := q.mirrorAt(int(r.Who.GetPid()), r.Fd); m != nil {
		if m.register(ctx, r, old) == 0 {
			return own, nil
		}
	} else if !p.Missed {
		if sender, own.Empty = q.home.giveUp(old); sender == nil {
			own.FD, own.Event = r.Fd, r.event()
			return own, nil
		}
	}
	return own, r.tell(sender)
}

// giveUp ends the registration of a handle. It returns who has fired that, or else whether the queue is empty.
func (s *home) giveUp(handle string) (fired *Who, empty bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	h := s.handles[handle]
	if h == nil {
		return nil, true
	}
	_, _, messages := h.attributes()
	s.look(h.inode, nil)
	fired = h.fired
	s.disarm(h)
	s.poll(unix.EPOLL_CTL_MOD, h)
	return fired, messages == 0
}

// takeOver gives h the registration of another handle, fired or not, if that has one. s.mu is held.
func (s *home) takeOver(h, old *handle) bool {
	if s.look(h.inode, nil); old == nil || old.inode != h.inode || s.armed[h.inode] != old && old.fired == nil {
		return false
	}
	if h.fired, old.fired = old.fired, nil; s.armed[h.inode] == old {
		s.armed[h.inode] = h
	}
	s.poll(unix.EPOLL_CTL_MOD, old)
	return true
}

// travels reports whether the process of a registration is on its way, and notes if it has stayed. m.notifying is
// held.
func (m *mirror) travels(r *Registration, st *State) bool {
	if r.Leaves == "" {
		return false
	} else if !m.heldBy(r) {
		return (st == nil || st.Armed || st.Fired != nil) && time.Now().Before(m.leftUntil)
	}
	pid := int(r.Who.GetPid())
	status, _ := proc.File(pid, "status") // else it has left just now
	if string(proc.Field(status, "TracerPid")) != "0" || proc.Program(pid) == proc.Surrogate || !m.heldBy(r) {
		m.leftUntil = time.Now().Add(arrivalTime)
		return true
	}
	r = proto.CloneOf(r)
	r.Leaves = ""
	_ = m.note(r) // else the next time
	return false
}

// identify notes which process has the PID of a registration.
func (r *Registration) identify() unix.Errno {
	pidfd, err := unix.PidfdOpen(int(r.Who.GetPid()), 0)
	if err != nil {
		return unix.ENOMEM
	}
	defer func() { _ = unix.Close(pidfd) }()
	r.Process, err = sys.Inode(pidfd)
	return sys.Errno(err)
}
