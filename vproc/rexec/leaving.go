package rexec

import (
	"fmt"
	"slices"

	"ssi/vproc/image"
	"ssi/vproc/surrogate"
)

// leaving is the way from its home, where its surrogate stays.
type leaving struct {
	*departure
	s       *Daemon
	charge  charge
	journal *journal
}

func (m *leaving) describe(set *image.Set) (*request, error) {
	if err := m.take(set, nil); err != nil {
		return nil, err
	}
	return m.request(m.p, m.snapshot.Process)
}

// commit turns the process into its surrogate. From then on the copy is the only one.
func (m *leaving) commit(party) error {
	program, err := m.s.offerSurrogate(m.p.PID)
	if err != nil {
		return err
	}
	m.journal, err = m.s.newJournal(m.p, m.charge, progress{Node: m.To, Token: m.Token, Opened: true, Placed: true})
	if err != nil {
		return err
	}
	if err := m.p.Exec(program, []string{surrogate.Name}, []string{tokenVariable(m.Token)}); err != nil {
		m.journal.drop()
		return err
	}
	_ = m.p.Detach() // else it was killed
	return nil
}

func (m *leaving) goOn() error {
	m.left(m.PID)
	return m.write(moveGo)
}

func (m *leaving) end(left bool) {
	if left {
		m.s.hold(m.journal, slices.Concat(m.snapshot.Pending, m.snapshot.Threads[0].Pending), nil, nil)
	}
}

// tokenVariable is in the environment of a surrogate, which only root can read, and tells of which move it is.
func tokenVariable(token [tokenSize]byte) string { return fmt.Sprintf("SSI_MOVED=%x", token) }
