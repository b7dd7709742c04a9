package rexec

import (
	"fmt"
	"slices"

	"ssi/vproc/inject"
	"ssi/vproc/surrogate"
)

// leaving is a process that leaves its home, where its surrogate stays.
type leaving struct {
	*departure
	s      *Daemon
	charge charge
}

// leaveHome moves a process that stands still, or leaves it as it was.
func (d *Daemon) leaveHome(from *departure, p *inject.Process) (left bool, err error) {
	m := &leaving{departure: from, s: d}
	snapshot, err := m.describe(p, nil)
	if err != nil {
		return false, err
	}
	if err := checkChildren(snapshot.Process, nil); err != nil {
		return false, err
	}
	req, err := m.request(p, snapshot.Process)
	if err != nil {
		return false, err
	}
	if err := m.send(snapshot, d.c.Node, req); err != nil || m.DryRun {
		return false, err
	}
	defer m.holdMemory(p)()
	j, err := m.commit(p)
	if err != nil {
		_, _ = m.stream.Write(frame(moveBack))
		return false, err
	}
	m.files.End(true)
	m.left(m.PID)
	if err := m.awaitRun(m.write(moveGo)); err != nil { // its caller has it run
		d.log.Warn("a process has left, and it is not known yet whether it runs", "op", "migrate", "pid", m.PID,
			"peer", m.To, "err", err)
	}
	d.hold(j, slices.Concat(snapshot.Pending, snapshot.Threads[0].Pending), nil, nil)
	return true, nil
}

// commit turns the process into its surrogate. From then on the copy is the only one.
func (m *leaving) commit(p *inject.Process) (*journal, error) {
	program, err := m.s.offerSurrogate(p.PID)
	if err != nil {
		return nil, err
	}
	j, err := m.s.newJournal(p, m.charge, progress{Node: m.To, Token: m.Token, Opened: true, Placed: true})
	if err != nil {
		return nil, err
	}
	if err := p.Exec(program, []string{surrogate.Name}, []string{tokenVariable(m.Token)}); err != nil {
		j.drop()
		return nil, err
	}
	_ = p.Detach() // else it was killed
	return j, nil
}

// tokenVariable is in the environment of a surrogate, which only root can read, and tells of which move it is.
func tokenVariable(token [tokenSize]byte) string { return fmt.Sprintf("SSI_MOVED=%x", token) }
