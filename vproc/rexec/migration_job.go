package rexec

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/adoption"
	"ssi/vproc/image"
	"ssi/vproc/inject"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/standin"
)

// A member of a job is a command only while it arrives. It has no caller.

func (h migrationHost) HasCaller(pid int32) bool { return h.adopted.hasCaller(pid) }

func (h migrationHost) Depart(p *inject.Process, to id.Node, token [protocol.TokenSize]byte, migrated [][]byte) {
	pid := int32(p.PID)
	h.procs.watchers.end(pid, nil)
	if h.adopted.depart(pid); !h.isHome(pid) {
		p.End()
	} else if err := h.holders.replace(p, to, token, migrated); err != nil {
		h.log.Warn("a process cannot become its own holder; its parent will see it as killed",
			"op", "migrate", "pid", pid, "err", err)
		p.End()
	}
}

func (in *incoming) HoldsAny(ids []int32) bool { return in.runner.holders.holdsAny(ids) }

func (in *incoming) FreeIDs(ids []int32) (done func(), err error) { return in.runner.holders.free(ids) }

func (in *incoming) CreateJob(tree []*image.Child, terminals map[int32]image.ControllingPty) (end func(), err error) {
	runner := in.runner
	members := make([]standin.Member, len(tree))
	for i, c := range tree {
		members[i] = standin.Member{PID: c.Pid, Parent: c.Parent, Group: c.Group, Session: c.Session,
			Table: c.Table, Template: in.template}
		if t, has := terminals[c.Pid]; has {
			members[i].Terminal = &standin.Terminal{FD: t.Slave, Foreground: t.Foreground}
		}
	}
	ctx, cancel := context.WithTimeout(runner.ctx, idleTimeout)
	defer cancel()
	if err = runner.c.Places.CreateJob(ctx, members); errors.Is(err, unix.EEXIST) {
		err = fmt.Errorf("one of the job's IDs is in use on this node: %w", cmp.Or(errors.Unwrap(err), err))
	}
	return func() { runner.c.Places.EndJob(members) }, err
}

func (in *incoming) ShareStreams(caller int32) { in.streamsOf = caller }

// takeCallerStreams gives the process the streams of the caller that ShareStreams has named, if any. That caller is
// paused, so it does not change them.
func (in *incoming) takeCallerStreams() error {
	if in.streamsOf == 0 {
		return nil
	}
	h := in.runner.callers.lookup(in.streamsOf)
	if h == nil || h.surrogate() == nil {
		return fmt.Errorf("rexecd does not have the caller of process %d", in.streamsOf)
	}
	for i, f := range h.files {
		if err := sys.Control(f, func(fd int) error {
			own, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
			if err == nil {
				_, in.io.Child[i] = in.io.Child[i].Close(), os.NewFile(uintptr(own), f.Name())
			}
			return err
		}); err != nil {
			return fmt.Errorf("take stream %d of process %d: %w", i, in.streamsOf, err)
		}
	}
	return nil
}

// publishMember is Publish for a member of a job.
func (c *command) publishMember() {
	c.runner.adopted.adopt(c.p, "")
	c.runner.holders.returned(c.p.pid)
	c.runner.nodeLink.setPlaceholder(c.p.pid, false)
}

// finishMember ends the command of a member that runs.
func (c *command) finishMember() {
	c.io.Close()
	_ = c.p.pidfd.Close()
}

// serveAdoption answers an adoption.Request.
func (d *Daemon) serveAdoption(conn net.Conn) {
	defer func() { _ = conn.Close() }()
	var r adoption.Request
	if json.NewDecoder(protocol.TimeoutConn{Conn: conn}).Decode(&r) != nil {
		return
	}
	var reply any
	switch {
	case d.c.Places == nil:
	case r.Claim != nil:
		reply = d.runner.claim(r.Claim)
	case r.Holds != nil:
		reply = d.runner.holders.update(r.Holds)
	default:
		reply = d.runner.adopted.report(r.Home)
	}
	_ = json.NewEncoder(protocol.TimeoutConn{Conn: conn}).Encode(reply) // the node daemon asks again
}

// AskAdoption implements adoption.Config.Rexecd.
func (s *Server) AskAdoption(ctx context.Context, r adoption.Request, reply any) error {
	return s.askRexecd(ctx, protocol.ConnAdoption, 0, r, reply)
}

// Served is migrate.Engine.Served.
func (s *Server) Served(ctx context.Context) (what []string, err error) {
	var drained id.Node
	if s.c.Drained != nil && s.c.Drained() != "" {
		drained = s.c.Node
	}
	err = s.askRexecd(ctx, protocol.ConnServed, drained, nil, &what)
	return what, err
}

// ReleasePorts is migrate.Engine.ReleasePorts.
func (s *Server) ReleasePorts(ctx context.Context) error {
	return s.askRexecd(ctx, protocol.ConnReleasePorts, 0, nil, new(any))
}

// askRexecd sends a request unless that is nil, and reads the reply. It does nothing if rexecd is of an earlier
// release.
func (s *Server) askRexecd(ctx context.Context, connType byte, node id.Node, request, reply any) error {
	if current, err := s.AcceptsDirect(); err != nil || !current {
		return err
	}
	conn, err := s.daemon.dial(connType, node)
	if err != nil {
		return fmt.Errorf("rexecd is not accepting connections: %w", err)
	}
	defer func() { _ = conn.Close() }()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	if request != nil {
		if err := json.NewEncoder(conn).Encode(request); err != nil {
			return err
		}
	}
	return json.NewDecoder(conn).Decode(reply)
}

// Adopted reports whether a process of another home node runs here without a surrogate.
func (s *Server) Adopted(pid id.PID) bool {
	records := proc.Notes{Dir: filepath.Join(s.c.RunDir, recordsDir)}
	return s.c.Places.Here(pid) && strings.HasPrefix(records.Text(int32(pid)), orphanRecord)
}
