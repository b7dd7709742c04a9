package lab

import (
	"cmp"
	"context"
	"time"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
)

// nodes are the nodes of a lab: made of namespaces, or machines. Their numbers are 1 to count.
type nodes interface {
	build() error                      // what they need in common
	firstBoot() error                  // starts them for the first time
	teardown(server *api.Server) error // ends them
	count() int
	node(n id.Node) node
	add(ctx context.Context) (id.Node, error)
	// upCheck makes the question which of the nodes that are on are not UP yet, and says how long to
	// wait before it is asked again.
	upCheck() (poll time.Duration, missing func(context.Context) (why string, err error))
	disturb(p faultParams) error
	faultList() []Fault
}

// node is one of them.
type node interface {
	status() NodeStatus
	turnOn(ctx context.Context) error
	crash() error
	freeze(ctx context.Context, on bool) error // or let it go on
	upgrade() error
	logs(ctx context.Context, follow bool, send func([]byte) error) error
	exec(c *api.Call, p *execParams) error
}

// server makes the control socket's methods.
func (s *supervisor) server(all nodes) *api.Server {
	srv := api.NewServer(s.log)
	find := func(op string, n id.Node) (node, error) {
		if n < 1 || int(n) > all.count() {
			return nil, errno.New(errno.NotFound, op, 0, "the lab %q has no node %d: its nodes are 1 to %d",
				s.opts.Name, n, all.count())
		}
		return all.node(n), nil
	}
	srv.Handle(methodStatus, func(_ context.Context, c *api.Call) error {
		st := Status{Name: s.opts.Name, Since: s.since, Owned: s.owned, Faults: all.faultList(), VM: s.opts.VM != nil,
			CFS: s.opts.CFS}
		for n := range all.count() {
			st.Nodes = append(st.Nodes, all.node(id.Node(n+1)).status())
		}
		return c.Reply(st)
	})
	srv.Handle(methodWait, api.With(func(ctx context.Context, _ *api.Call, p waitParams) error {
		ctx, cancel := context.WithTimeout(ctx, max(p.Timeout, time.Millisecond))
		defer cancel()
		return s.waitUp(ctx, all)
	}))
	srv.Handle(methodOp, api.With(func(ctx context.Context, c *api.Call, p opParams) error {
		s.log.Info("request", "op", p.Op, "node", p.Node)
		switch p.Op {
		case opDown:
			err := c.Reply(opReply{})
			s.cancel(errno.New(errno.Unavailable, "lab", 0, "the lab %q was taken down", s.opts.Name))
			return err
		case opAdd:
			if err := s.awaitBooted(ctx); err != nil {
				return err
			}
			n, err := all.add(ctx)
			if err != nil {
				return err
			}
			return c.Reply(opReply{Node: n})
		}
		n, err := find(p.Op, p.Node)
		if err == nil {
			err = operate(ctx, n, p.Op)
		}
		if err != nil {
			return err
		}
		return c.Reply(opReply{Node: p.Node})
	}))
	srv.Handle(methodFault, api.With(func(_ context.Context, _ *api.Call, p faultParams) error {
		for _, n := range []id.Node{p.A, p.B} {
			if _, err := find(p.Set, n); err != nil && n != 0 {
				return err
			}
		}
		return all.disturb(p)
	}))
	srv.Handle(methodLogs, api.With(func(ctx context.Context, c *api.Call, p logsParams) error {
		n, err := find("logs", p.Node)
		if err != nil {
			return err
		}
		return n.logs(ctx, p.Follow, func(b []byte) error { return c.Send(logsReply{Data: b}) })
	}))
	srv.Handle(methodExec, api.With(func(_ context.Context, c *api.Call, p execParams) error {
		if len(p.Args) == 0 {
			return errno.New(errno.Invalid, "exec", p.Node, "no command")
		}
		n, err := find("exec", p.Node)
		if err != nil {
			return err
		}
		if state := n.status().State; state != On {
			return errno.New(errno.Unavailable, "exec", p.Node, "it is %s", state)
		}
		return n.exec(c, &p)
	}))
	srv.Handle(methodWeb, api.With(func(_ context.Context, c *api.Call, p webParams) error {
		n, err := find("web", p.Node)
		if m, ok := n.(*machine); ok {
			return m.forwardWeb(c)
		}
		return cmp.Or[error](err, errno.New(errno.Invalid, "web", p.Node, "it is a virtual machine"))
	}))
	return srv
}

func operate(ctx context.Context, n node, op string) error {
	switch op {
	case opStart:
		return n.turnOn(ctx)
	case opCrash:
		return n.crash()
	case opPause:
		return n.freeze(ctx, true)
	case opResume:
		return n.freeze(ctx, false)
	case opUpgrade:
		return n.upgrade()
	}
	return errno.New(errno.Invalid, "lab", 0, "unknown operation %q", op)
}
