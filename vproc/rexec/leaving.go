package rexec

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/vproc/image"
	"ssi/vproc/inject"
)

// leaving is a process that leaves its home, where its surrogate stays.
type leaving struct {
	*departure
	s     *Daemon
	order movedOrder
}

// leaveHome moves a process that stands still, or leaves it as it was.
func (d *Daemon) leaveHome(from *departure, p *inject.Process) (left bool, err error) {
	m := &leaving{departure: from, s: d, order: movedOrder{Node: from.To, Token: from.Token[:]}}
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
	if err := m.commit(p); err != nil {
		_, _ = m.stream.Write(frame(moveBack))
		return false, err
	}
	m.handOver(p, snapshot)
	return true, nil
}

// commit turns the process into its surrogate. From then on the copy is the only one.
func (m *leaving) commit(p *inject.Process) error {
	exe, err := os.Executable()
	if err != nil {
		return err
	}
	order, err := json.Marshal(m.order)
	if err != nil {
		return err
	}
	return p.Exec(exe, []string{"ssi", MovedRole}, []string{movedEnv + "=" + string(order)})
}

// handOver has the copy run, and passes on the signals that have come since it was made, until the surrogate does. If
// anything fails, that has the copy run.
func (m *leaving) handOver(p *inject.Process, s *image.Snapshot) {
	m.files.End(true)
	m.left(m.PID)
	_, err := m.stream.Write(frame(moveGo))
	err = m.awaitRun(err)
	ctx, cancel := context.WithTimeout(m.s.ctx, startTime)
	defer cancel()
	known := slices.Concat(s.Pending, s.Threads[0].Pending)
	var unsent []sys.Siginfo
	failed := p.Intercept(ctx, func(raw []byte) bool {
		info := sys.DecodeSiginfo(raw)
		switch i := slices.IndexFunc(known, func(k []byte) bool { return bytes.Equal(k, raw) }); {
		case i >= 0:
			known = slices.Delete(known, i, i+1)
		case info.Signal == unix.SIGPIPE && info.PID == int32(m.PID): // see RunMoved
			return false
		case ofTimer(&info), ofChild(&info):
		case err == nil:
			if _, err = m.stream.Write(infoFrame(&info)); err == nil {
				break
			}
			fallthrough
		case len(unsent) < heldSignals:
			unsent = append(unsent, info)
		}
		return true
	})
	for _, info := range unsent { // the surrogate keeps them until it gets through
		_ = unix.Kill(int(m.PID), info.Signal)
	}
	if err = cmp.Or(err, failed); err != nil {
		m.s.log.Warn("a process has left, and it is not known yet whether it runs", "op", "migrate", "pid", m.PID,
			"peer", m.To, "err", err)
	}
}
