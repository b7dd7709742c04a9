package rexec

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/image"
	"ssi/vproc/inject"
)

// request is what opens the move: the command that the process is going to be. It completes the charge.
func (m *homeRoute) request(p *inject.Process, s *image.Process) (*Request, error) {
	own, _ := proc.RelativesOf(int32(m.PID))
	m.caller = CallerInfo{PID: int32(m.PID), Name: cmp.Or(string(s.Threads[0].Name), "a process"), Migrated: true,
		User: userOf(s.Credentials)}
	req := &Request{Files: NoStdin, Exact: true, Session: Session{Token: m.Token, Caller: int32(m.PID), Inode: m.Inode},
		Spec: proc.Spec{Argv: []string{m.caller.Name}, Dir: "/", Place: IdentityOf(int32(m.PID), &own),
			UID: m.caller.User.UID, GID: m.caller.User.GID}}
	if req.Spec.Place.PID == 0 {
		return nil, errors.New("its session is older than the cluster; start it by setsid(1)")
	}
	if s.Limits[2*unix.RLIMIT_NOFILE] == 0 {
		return nil, errors.New("it may open no file, and its surrogate needs one now and then")
	}
	for _, f := range s.Files {
		if f.Stream != 0 {
			m.caller.Streams[f.Stream-1] = true
		}
		if f.Kind == image.KindTerminal {
			if err := addTerminal(req, p, f); err != nil {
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

// userOf is who a process is to files.
func userOf(c *image.Credentials) sys.Credentials {
	user := sys.Credentials{UID: uint32(c.Users[1]), GID: uint32(c.Groups[1])}
	for _, g := range c.Groups[4:] {
		user.Groups = append(user.Groups, uint32(g))
	}
	return user
}

// useTerminal gives the command a terminal like one that a process has open.
func addTerminal(r *Request, p *inject.Process, f *image.File) error {
	first := int(slices.Min(slices.Collect(maps.Keys(f.Descriptors))))
	own, _ := proc.RelativesOf(int32(p.PID))
	if uint64(own.Terminal) != f.Values[0] {
		return fmt.Errorf("descriptor %d: a terminal that is not that of its session cannot be taken along", first)
	}
	if r.TTY == nil {
		fd, err := p.File(first)
		if err != nil {
			return err
		}
		defer func() { _ = unix.Close(fd) }()
		modes, err1 := unix.IoctlGetTermios(fd, unix.TCGETS)
		size, err2 := unix.IoctlGetWinsize(fd, unix.TIOCGWINSZ)
		if err := cmp.Or(err1, err2); err != nil {
			return err
		}
		r.TTY = &api.TTY{Term: *TermOf(modes), Background: !own.InForeground()}
		r.TTY.Rows, r.TTY.Cols = size.Row, size.Col
	}
	r.TTY.Files |= 1 << f.Stream >> 1
	return nil
}

// parts reports whether a signal is that by which this node ends its processes, and if so tells a process that has
// moved that it is on its own. It returns when that was heard.
func (c *caller) handleShutdown(info *sys.Siginfo) bool {
	if c.hosted == nil || !c.hosted.Migrated || info.Signal != unix.SIGTERM && info.Signal != unix.SIGHUP {
		return false
	}
	if _, err := os.Stat(keeper.EndMark); err != nil {
		return false
	}
	c.send(Frame(KindHomeShutdown))
	for late := time.After(GraceTimeout); ; {
		select {
		case e := <-c.events:
			if e.kind == KindError {
				return true
			}
		case <-late:
			return true
		}
	}
}

// output is that of a caller for a process that has moved. As before its move, its reader hears when it closes a
// stream, and it hears when its reader has gone.
func (h *hostedCaller) output(k Kind, data []byte) (event, bool) {
	stream := map[Kind]int{KindStdout: 1, KindStderr: 2}[k]
	if len(data) == 0 {
		if isPipeOrSocket(h.files[stream]) {
			h.closeStream(h.host.journals.store, stream)
		}
		return event{}, false
	}
	_, err := h.writer(stream).Write(data)
	switch told := &h.brokenPipe[stream]; {
	case err == nil:
	case !errors.Is(err, unix.EPIPE):
		return writeFailure(err), true
	case told.IsZero():
		*told = time.Now()
		h.migration.g.Go(func() { h.send(Frame(KindBrokenPipe, byte(k), 0)) }) // who sends may wait for what is received
	case time.Since(*told) > CloseTimeout: // that node is of an older ssi
		return writeFailure(err), true
	}
	return event{}, false
}
