package migrate

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/internal/wire"
	"ssi/vproc/image"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/socket"
	"ssi/vproc/trampoline"
)

// route holds the steps that depend on whether the source is the home node (homeRoute) or not (guestRoute), unless the
// process is a member of a job (jobRoute).
type route interface {
	// dumpCommand dumps the process and returns the command that it will be on the target.
	dumpCommand(set *image.Set) (*protocol.Request, error)
	// commit ends the process on this node. On error the process is unchanged.
	commit(inGroup func(int32) bool) error
	// resumeCopy tells the target to run the copy.
	resumeCopy() error
	// end finishes the attempt, whatever its outcome.
	end(left bool)
}

func (eng *Engine) chooseRoute(m *source) (route, error) {
	if m.Job {
		return &jobRoute{source: m, engine: eng}, nil
	} else if m.Guest {
		return eng.newGuestRoute(m)
	}
	return &homeRoute{source: m, engine: eng}, nil
}

// homeRoute migrates a process from its home node, where a surrogate stays behind.
type homeRoute struct {
	*source
	engine *Engine
	caller protocol.CallerInfo
	serve  ServeSurrogate  // set from the commit until it is called
	ready  <-chan struct{} // its result
}

func (m *homeRoute) dumpCommand(set *image.Set) (*protocol.Request, error) {
	if err := m.dump(set, nil); err != nil {
		return nil, err
	}
	return m.request(m.snapshot.Process)
}

// commit turns the process into its surrogate. From then on, only the copy can run.
func (m *homeRoute) commit(func(int32) bool) (err error) {
	m.serve, err = m.engine.c.Host.ExecSurrogate(m.p, m.caller,
		protocol.Progress{Node: m.To, Token: m.Token, Opened: true, Placed: true})
	return err
}

// resumeCopy discards the copy if the surrogate was killed before rexecd held it, because its parent may already know.
func (m *homeRoute) resumeCopy() (err error) {
	m.reply(replyLeftHome, wire.Append(nil, m.PID)...)
	m.startCaller(func(held bool) {
		if held {
			err = m.write(frameCommit)
		} else {
			err = m.write(frameAbort)
		}
	})
	return err
}

func (m *homeRoute) end(left bool) {
	if left && m.serve != nil { // after a crash of rexecd, the caller's connection resumes the copy
		m.startCaller(func(bool) {})
	}
	if m.ready != nil {
		<-m.ready
	}
}

func (m *homeRoute) startCaller(held func(bool)) {
	m.ready = m.serve(slices.Concat(m.snapshot.Pending, m.snapshot.Threads[0].Pending), held)
	if m.serve = nil; !m.Fork { // the parent of rfork need not wait
		<-m.ready
	}
}

// request returns the command that the process will be on the target, and fills in m.caller.
func (m *homeRoute) request(s *image.Process) (*protocol.Request, error) {
	own, _ := proc.RelativesOf(int32(m.PID))
	m.caller = protocol.CallerInfo{PID: int32(m.PID), Name: cmp.Or(string(s.Threads[0].Name), "a process"),
		Migrated: true,
		User:     userOf(s.Credentials)}
	req := &protocol.Request{Files: protocol.NoStdin, Exact: true,
		Session: protocol.Session{Token: m.Token, Caller: int32(m.PID), Inode: m.Inode},
		Spec: proc.Spec{Argv: []string{m.caller.Name}, Dir: "/", Place: protocol.IdentityOf(int32(m.PID), &own),
			UID: m.caller.User.UID, GID: m.caller.User.GID}}
	if req.Spec.Place.PID == 0 {
		return nil, errors.New("its session began before this node joined the cluster; start it with setsid(1)")
	}
	if s.Limits[2*unix.RLIMIT_NOFILE] == 0 {
		return nil, errors.New("its open file limit is 0, but its surrogate needs a descriptor; raise ulimit -n")
	}
	for _, f := range s.Files {
		if f.Stream != 0 {
			m.caller.Streams[f.Stream-1] = true
		}
		if f.Kind == image.KindTerminal {
			if err := addTerminal(req, int(m.PID), f); err != nil {
				return nil, err
			}
		}
	}
	for _, c := range s.Children {
		m.caller.Children = append(m.caller.Children, c.Pid)
	}
	if m.caller.TTY = req.TTY; m.caller.Streams[0] {
		req.Files = 0
	}
	return req, nil
}

// userOf returns the credentials with which a process accesses files.
func userOf(c *image.Credentials) sys.Credentials {
	user := sys.Credentials{UID: uint32(c.Users[1]), GID: uint32(c.Groups[1])}
	for _, g := range c.Groups[4:] {
		user.Groups = append(user.Groups, uint32(g))
	}
	return user
}

// addTerminal requests a terminal with the modes and size of f, which the process has open.
func addTerminal(r *protocol.Request, pid int, f *image.File) error {
	first := int(slices.Min(slices.Collect(maps.Keys(f.Descriptors))))
	own, _ := proc.RelativesOf(int32(pid))
	if uint64(own.Terminal) != f.Values[0] {
		return fmt.Errorf("descriptor %d: cannot migrate a terminal other than the controlling terminal", first)
	}
	if r.TTY == nil {
		pidfd, err := unix.PidfdOpen(pid, 0)
		if err != nil {
			return err
		}
		fd, err := unix.PidfdGetfd(pidfd, first, 0)
		if _ = unix.Close(pidfd); err != nil {
			return fmt.Errorf("descriptor %d: %w", first, err)
		}
		defer func() { _ = unix.Close(fd) }()
		modes, err1 := unix.IoctlGetTermios(fd, unix.TCGETS)
		size, err2 := unix.IoctlGetWinsize(fd, unix.TIOCGWINSZ)
		if err := cmp.Or(err1, err2); err != nil {
			return err
		}
		r.TTY = &api.TTY{Term: *protocol.TermOf(modes), Background: !own.InForeground()}
		r.TTY.Rows, r.TTY.Cols = size.Row, size.Col
	}
	r.TTY.Files |= 1 << f.Stream >> 1
	return nil
}

// guestRoute migrates a process that is already a remote command. The commit ends it or makes it an intermediate
// surrogate.
type guestRoute struct {
	*source
	cmd Outgoing
}

func (eng *Engine) newGuestRoute(m *source) (route, error) {
	var c Outgoing // a command is served shortly after it starts to run
	if !poll.Until(eng.ctx, protocol.GraceTimeout,
		func() bool { c = eng.c.Host.Outgoing(int32(m.PID)); return c != nil }) {
		return nil, errors.New("it has no surrogate on its home node, so only `migrate` can move it")
	}
	if trampoline.Runs(int(m.PID)) {
		return nil, fmt.Errorf("it is still waiting for its program or working directory; %w", socket.ErrBusy)
	}
	return &guestRoute{source: m, cmd: c}, nil
}

func (m *guestRoute) dumpCommand(set *image.Set) (*protocol.Request, error) {
	streams, err := m.cmd.Pause(m.goesHome())
	if err != nil {
		return nil, err
	}
	if err := m.dump(set, streams); err != nil {
		return nil, err
	}
	if err := m.cmd.CheckChildren(m.snapshot.Process, set, m.To); err != nil {
		return nil, err
	}
	return m.cmd.Request(m.Token)
}

func (m *guestRoute) commit(inGroup func(int32) bool) error {
	if !m.goesHome() { // they wait in the copy, where a crash of this daemon cannot lose them
		m.sendLateSignals()
	}
	return m.cmd.Commit(m.p, m.snapshot.Process, m.To, m.Token, inGroup)
}

func (m *guestRoute) resumeCopy() error {
	defer m.sendLateSignals()
	return m.write(frameCommit)
}

func (m *source) sendLateSignals() {
	for _, raw := range m.lateSignals {
		if info := sys.DecodeSiginfo(raw); !protocol.IsTimerSignal(&info) {
			_, _ = m.stream.Write(protocol.InfoFrame(&info))
		}
	}
	m.lateSignals = nil
}

func (m *guestRoute) end(committed bool) { m.cmd.End(committed) }

// flush waits until the caller has delivered all output of a process, if the process is a remote command.
func (eng *Engine) flush(pid int32) error {
	c := eng.c.Host.Outgoing(pid)
	if c == nil {
		return nil
	}
	return c.Flush()
}
