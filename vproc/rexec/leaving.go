package rexec

import (
	"fmt"
	"slices"

	"ssi/vproc/image"
)

// leaving is the way from its home, where its surrogate stays.
type leaving struct {
	*departure
	s      *Engine
	charge charge
	serve  func(pending [][]byte) // starts the surrogate's caller; set by commit
}

func (m *leaving) describe(set *image.Set) (*request, error) {
	if err := m.take(set, nil); err != nil {
		return nil, err
	}
	return m.request(m.p, m.snapshot.Process)
}

// commit turns the process into its surrogate. From then on the copy is the only one.
func (m *leaving) commit(party) (err error) {
	m.serve, err = m.s.c.Host.ExecSurrogate(m.p, m.charge,
		progress{Node: m.To, Token: m.Token, Opened: true, Placed: true})
	return err
}

func (m *leaving) goOn() error {
	m.left(m.PID)
	return m.write(moveGo)
}

func (m *leaving) end(left bool) {
	if left {
		m.serve(slices.Concat(m.snapshot.Pending, m.snapshot.Threads[0].Pending))
	}
}

// tokenVariable is in the environment of a surrogate, which only root can read, and tells of which move it is.
func tokenVariable(token [tokenSize]byte) string { return fmt.Sprintf("SSI_MOVED=%x", token) }
