package remote

import (
	"context"
	"errors"
	"fmt"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"ssi/cluster/ics"
	"ssi/internal/call"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/sys"
)

// Register lets other nodes have their calls executed by m.
func Register(h interface{ Handle(string, ics.Handler) }, m *Remote) {
	for method, serve := range map[string]func(context.Context, id.Node, []byte) ([]byte, error){
		methodCall: m.ServeCall, methodWait: m.ServeWait,
	} {
		h.Handle(method,
			ics.Unary(func(ctx context.Context, req *wrapperspb.BytesValue) (*wrapperspb.BytesValue, error) {
				b, err := serve(ctx, ics.Caller(ctx).Node, req.GetValue())
				if err != nil {
					return nil, err
				}
				return &wrapperspb.BytesValue{Value: b}, nil
			}))
	}
}

// ServeCall executes a call that node from sent. Its errors are those of the
// message and of this node: what the kernel says is in the reply.
func (m *Remote) ServeCall(ctx context.Context, from id.Node, b []byte) ([]byte, error) {
	a, err := decodeAsk(b)
	if err == nil {
		err = m.admit(from, a.r)
	}
	if err != nil {
		return nil, errno.New(errno.Invalid, "call", m.self, "from node %d: %w", from, err)
	}
	ctx, leave, ok := m.enter(ctx, callTime)
	if !ok {
		return nil, m.errClosed("call")
	}
	defer leave()
	reply, redirect := call.Reply{Errno: unix.ESRCH}, id.Node(0)
	switch t := a.r.Target(); {
	case a.member != 0:
		reply, redirect = m.serveProcess(ctx, a.member, a)
	case t.Kind == call.OfProcess:
		reply, redirect = m.serveProcess(ctx, id.PID(t.ID), a)
	case !m.mine(a.r, a.file):
	case t.Kind == call.ByFile:
		reply = m.serveFile(ctx, a)
	default:
		reply = m.serveMany(ctx, a, t)
	}
	if redirect != 0 {
		return encodeMoved(redirect), nil
	}
	return reply.Append(nil), nil
}

// errClosed tells another node to ask the next daemon.
func (m *Remote) errClosed(op string) error {
	return errno.New(errno.Unavailable, op, m.self, "the daemon is stopping")
}

// admit refuses what no gate of node from sends.
func (m *Remote) admit(from id.Node, r *call.Request) error {
	switch {
	case from == 0 || r.Caller.Node != from || r.Origin.Node != from:
		return fmt.Errorf("a call of node %d: %w", r.Caller.Node, unix.EPERM)
	case r.Caller.PID <= 0 || r.Caller.TID <= 0:
		return fmt.Errorf("the caller has no PID: %w", unix.EINVAL)
	case manner(r) == call.Refused:
		return fmt.Errorf("%s cannot be forwarded to other nodes: %w", r.Nr, unix.ENOSYS)
	}
	return nil
}

// mine reports whether a call to a pidfd or to several processes can mean processes of this node.
func (m *Remote) mine(r *call.Request, file *target) bool {
	switch t := r.Target(); t.Kind {
	case call.OfGroup:
		return t.ID < 1<<31 && id.PID(t.ID).Home() != 0
	case call.OfUser, call.Everyone:
		return true
	case call.ByFile:
		return file != nil && m.executes(id.PID(file.PID))
	}
	return false
}

// empty tells whether r means a group of which there is nothing here, and never was for this call. So it is with
// nearly every group that another node asks about.
func (m *Remote) empty(r *call.Request) bool {
	t := r.Target()
	return t.Kind == call.OfGroup && errors.Is(unix.Kill(-int(t.ID), 0), unix.ESRCH) && !m.answers.knows(r.Origin)
}

// outcome is execute with what went wrong here as an error number.
func (m *Remote) outcome(ctx context.Context, a ask) call.Reply {
	r := a.r
	reply, err := m.execute(ctx, a)
	if err == nil {
		return reply
	}
	var e unix.Errno
	switch {
	case errors.Is(err, errUnknown):
		m.log.Warn("not repeating a call that may already have been executed",
			"op", r.Nr.String(), "peer", r.Origin.Node,
			"seq", r.Origin.Seq)
		e = unix.EIO
	case errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		e = unix.ETIMEDOUT
	case errors.As(err, &e):
	default:
		e = unix.EIO
	}
	if e != unix.EAGAIN && e != unix.ETIMEDOUT {
		m.log.Error("cannot execute a remote system call", "op", r.Nr.String(), "peer", r.Origin.Node, "err", err)
	}
	return call.Reply{Errno: e}
}

// openHere opens a pidfd in order to know the process: the reply holds its target and its age.
func (m *Remote) openHere(r *call.Request) call.Reply {
	fd, err := unix.PidfdOpen(int(r.Int(0)), int(uint32(r.Args[1])))
	if err != nil {
		return call.Reply{Errno: sys.Errno(err)}
	}
	defer func() { _ = unix.Close(fd) }()
	number, err := sys.Inode(fd)
	if err != nil {
		return call.Reply{Errno: sys.Errno(err)}
	}
	t := target{PID: r.Int(0), Thread: r.Args[1]&unix.PIDFD_THREAD != 0, Boot: m.boot, Number: number}
	return call.Reply{Out: appendAge(t.append(nil), int(t.PID))}
}

// openTarget opens a pidfd of t, if that is still there.
func (m *Remote) openTarget(t *target) (int, error) {
	if t.Boot != m.boot {
		return -1, unix.ESRCH
	}
	flags := 0
	if t.Thread {
		flags = unix.PIDFD_THREAD
	}
	fd, err := unix.PidfdOpen(int(t.PID), flags)
	if err != nil {
		return -1, err
	}
	number, err := sys.Inode(fd)
	if err == nil && number != t.Number {
		err = unix.ESRCH
	}
	if err != nil {
		_ = unix.Close(fd)
		return -1, err
	}
	return fd, nil
}
