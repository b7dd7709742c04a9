package rexec

import (
	"fmt"
	"slices"

	"ssi/vproc/image"
)

// leaving is the way from its home, where its surrogate stays.
type homeRoute struct {
	*source
	engine *Engine
	caller CallerInfo
	serve  func(pending [][]byte) // starts the surrogate's caller; set by commit
}

func (m *homeRoute) dumpCommand(set *image.Set) (*Request, error) {
	if err := m.dump(set, nil); err != nil {
		return nil, err
	}
	return m.request(m.p, m.snapshot.Process)
}

// commit turns the process into its surrogate. From then on the copy is the only one.
func (m *homeRoute) commit(group) (err error) {
	m.serve, err = m.engine.c.Host.ExecSurrogate(m.p, m.caller,
		Progress{Node: m.To, Token: m.Token, Opened: true, Placed: true})
	return err
}

func (m *homeRoute) resumeCopy() error {
	m.leftHome(m.PID)
	return m.write(frameCommit)
}

func (m *homeRoute) end(left bool) {
	if left {
		m.serve(slices.Concat(m.snapshot.Pending, m.snapshot.Threads[0].Pending))
	}
}

// tokenVariable is in the environment of a surrogate, which only root can read, and tells of which move it is.
func TokenVariable(token [TokenSize]byte) string { return fmt.Sprintf("SSI_MOVED=%x", token) }
