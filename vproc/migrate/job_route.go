package migrate

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/vproc/image"
	"ssi/vproc/rexec/protocol"
)

// jobRoute migrates a member of a job. No surrogate connects to the target afterwards, so the commit is the creation
// of a commitMark.
type jobRoute struct {
	*source
	engine *Engine
}

func (m *jobRoute) dumpCommand(set *image.Set) (_ *protocol.Request, err error) {
	streams := &image.Streams{TerminalAt: -1}
	if m.recalled != 0 {
		if streams, err = m.recallStreams(); err != nil {
			return nil, err
		}
	}
	if err := m.dump(set, streams); err != nil {
		return nil, err
	}
	own := m.tree[slices.IndexFunc(m.tree, func(c *image.Child) bool { return c.Pid == int32(m.PID) })]
	req := memberRequest(m.snapshot.Process, own)
	req.Session.Token, req.Session.Inode, req.Recalled = m.Token, m.Inode, m.recalled != 0
	return req, nil
}

// memberRequest returns the command for a member of a job, without its token.
func memberRequest(dump *image.Process, own *image.Child) *protocol.Request {
	user := userOf(dump.Credentials)
	return &protocol.Request{Files: protocol.NoStdin, Adopted: true, Session: protocol.Session{Caller: own.Pid},
		Spec: proc.Spec{Argv: []string{cmp.Or(string(dump.Threads[0].Name), "a process")}, Dir: "/",
			UID: user.UID, GID: user.GID,
			Place: proc.Place{PID: own.Pid, Parent: own.Parent, Group: own.Group, Session: own.Session}}}
}

func (m *jobRoute) commit(func(int32) bool) error {
	if unix.PtraceInterrupt(m.p.Task()) != nil {
		return errors.New("it exited during the migration")
	}
	s := m.snapshot
	migrated := slices.Concat(s.Pending, s.Threads[0].Pending, m.lateSignals)
	m.sendLateSignals()
	if err := m.mark().create(); err != nil {
		return fmt.Errorf("record the commit: %w", err)
	}
	m.engine.c.Host.Depart(m.p, m.To, m.Token, migrated)
	return nil
}

func (m *jobRoute) resumeCopy() error { return m.write(frameCommit) }

func (m *jobRoute) end(bool) {
	if m.confirmed {
		_ = os.Remove(string(m.mark())) // it is harmless
	}
}

func (m *jobRoute) mark() commitMark { return markOf(m.engine.c.RunDir, m.Token) }

// commitMark is the path of a file that exists from the commit of a job's member until the target has confirmed it.
type commitMark string

func markOf(runDir string, token [protocol.TokenSize]byte) commitMark {
	return commitMark(filepath.Join(runDir, "committed", fmt.Sprintf("%x", sha256.Sum256(token[:]))))
}

func (c commitMark) create() error {
	return cmp.Or(os.MkdirAll(filepath.Dir(string(c)), 0o700), os.WriteFile(string(c), nil, 0o600))
}

func (c commitMark) exists() bool { return unix.Access(string(c), unix.F_OK) == nil }
