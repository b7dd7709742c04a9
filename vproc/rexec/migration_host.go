package rexec

import (
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/resume"
	"ssi/vproc/inject"
	"ssi/vproc/migrate"
	"ssi/vproc/rexec/lifecycle"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/surrogate"
)

// migrationHost implements migrate.Host.
type migrationHost struct{ *commandRunner }

func (h migrationHost) IsPlaceholder(pid int32) bool { return h.c.Places.Stands(pid) }

func (h migrationHost) IsIntermediate(pid int32) bool { return h.intermediates.lookup(pid) != nil }

func (h migrationHost) Outgoing(pid int32) migrate.Outgoing {
	if c := h.sessions.placed(pid); c != nil {
		return &outgoing{c: c}
	}
	return nil
}

func (h migrationHost) ExecSurrogate(p *inject.Process, c protocol.CallerInfo,
	first protocol.Progress) (migrate.ServeSurrogate, error) {
	program, err := h.programs.installSurrogate(p.PID)
	if err != nil {
		return nil, err
	}
	j, err := h.callers.journals.createFor(p, c, nil, first)
	if err != nil {
		return nil, err
	}
	if err := p.Exec(program, []string{surrogate.Name}, []string{protocol.TokenVariable(first.Token)}); err != nil {
		j.drop()
		return nil, err
	}
	_ = p.Detach() // fails only if the process was killed
	j.departed = true
	return func(pending [][]byte, held func(bool)) <-chan struct{} {
		caller := h.callers.begin(j, pending, nil)
		held(<-caller.held)
		return caller.ready
	}, nil
}

func (h migrationHost) Admit(home id.Node, req *protocol.Request) (migrate.Incoming, *Failure) {
	if h.c.Places == nil {
		return nil, protocol.Failf(errno.Invalid, h.c.Node, "%w", resume.ErrFrame)
	}
	from, place := home, req.Spec.Place
	if home == h.c.Node && !req.Adopted {
		from, place = 0, proc.Place{}
	}
	c := h.newCommand(from, req)
	c.identity, c.committed = place, make(chan bool, 1)
	c.io.ExpectReturnedInput()
	if f := h.admit(c); f != nil {
		return nil, f
	}
	if h.sessions.register(c, false) != lifecycle.Start {
		h.dismiss(c)
		return nil, nil
	}
	return &incoming{command: c}, nil
}

func (h migrationHost) Readmit(token [protocol.TokenSize]byte, req *protocol.Request) migrate.Incoming {
	if req == nil {
		h.mu.Lock()
		defer h.mu.Unlock()
		if c := h.sessions.byToken.Lookup(token); c != nil {
			return &incoming{command: c, intermediate: h.intermediates.byPID[c.p.pid]}
		}
		return nil
	}
	own := *req // the command changes its copy
	in, _ := h.Admit(h.c.Node, &own)
	if in != nil && in.(*incoming).openSurrogate() != nil {
		in.Close()
		return nil
	}
	return in
}
