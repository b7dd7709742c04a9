package rexec

import (
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/resume"
	"ssi/vproc/image"
	"ssi/vproc/inject"
	"ssi/vproc/surrogate"
)

// migrationHost implements migrate.Host.
type migrationHost struct{ *commandRunner }

func (d migrationHost) IsPlaceholder(pid int32) bool { return d.c.Places.Stands(pid) }

func (d migrationHost) Outgoing(pid int32) Outgoing {
	if c := d.sessions.placed(pid); c != nil {
		return &outgoing{c: c}
	}
	return nil
}

func (d migrationHost) ExecSurrogate(p *inject.Process, c charge,
	first progress) (serve func(pending [][]byte), err error) {
	program, err := d.programs.offerSurrogate(p.PID)
	if err != nil {
		return nil, err
	}
	j, err := d.callers.journals.newJournal(p, c, first)
	if err != nil {
		return nil, err
	}
	if err := p.Exec(program, []string{surrogate.Name}, []string{tokenVariable(first.Token)}); err != nil {
		j.drop()
		return nil, err
	}
	_ = p.Detach() // else it was killed
	return func(pending [][]byte) { d.callers.hold(j, pending, nil, nil) }, nil
}

func (d migrationHost) Admit(home id.Node, req *request) (Incoming, *Failure) {
	if d.c.Places == nil {
		return nil, lost(errno.Invalid, d.c.Node, "%w", resume.ErrFrame)
	}
	from, place := home, req.spec.Place
	if home == d.c.Node {
		from, place = 0, proc.Place{}
	}
	c := d.newCommand(from, req)
	c.place, c.left = place, make(chan bool, 1)
	c.f.expectReturnedInput()
	if f := d.enter(d.ctx, c, from, &d.commands); f != nil {
		return nil, f
	}
	if d.sessions.register(c) == nil {
		d.leave(c, &d.commands)
		return nil, nil
	}
	return &incoming{command: c}, nil
}

// outgoing implements migrate.Outgoing.
type outgoing struct {
	c     *command
	stays chan<- bool // see pauseCaller; nil before Pause
}

func (m *outgoing) User() (uid, gid uint32) { return m.c.req.spec.UID, m.c.req.spec.GID }

func (m *outgoing) Flush() error {
	stays, err := m.c.quiet(false)
	stays <- true
	return err
}

func (m *outgoing) Pause(goesHome bool) (_ *image.Streams, err error) {
	m.c.leaving.Store(true)
	if m.stays, err = m.c.quiet(goesHome); err != nil {
		return nil, err
	}
	return m.c.streams(), nil
}
