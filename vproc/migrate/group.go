package migrate

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"ssi/internal/errno"
	"ssi/internal/proc"
	"ssi/vproc/inject"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/surrogate"
)

// party is processes that leave this node together; mostly one. All stand still before any is described, and none
// leaves unless the target has made all. What they have in common they have there, too (image.Set).
type group []*source

// maxParty is how many they are.
const maxGroupSize = 128

func (g group) has(pid int32) bool {
	return slices.ContainsFunc(g, func(m *source) bool { return int32(m.PID) == pid })
}

// sort puts those first that the target makes first: parents before children, and who comes home after all others.
func (g group) sort() {
	for _, m := range g {
		for pid := int32(m.PID); pid > 0 && len(m.lineage) < maxGroupSize; {
			own, _ := proc.RelativesOf(pid)
			m.lineage, pid = append(m.lineage, pid), own.Parent
		}
		slices.Reverse(m.lineage)
	}
	slices.SortStableFunc(g, func(a, b *source) int {
		return cmp.Or(int(protocol.Flag(a.goesHome()))-int(protocol.Flag(b.goesHome())), len(a.lineage)-len(b.lineage))
	})
}

// seize stops them in the order in which a shell makes a pipeline. A pipe between two of them may lead through their
// home: what the writer and its descendants have sent there is passed on while the reader still runs.
func (g group) seize(eng *Engine) error {
	var writers group // stopped, and each an ancestor of the next
	byLineage := func(a, b *source) int { return slices.Compare(a.lineage, b.lineage) }
	for _, m := range slices.SortedFunc(slices.Values(g), byLineage) {
		for _, w := range slices.Backward(writers) {
			if slices.Contains(m.lineage, int32(w.PID)) {
				break
			}
			if err := g.ignoreExited(w, eng.flush(int32(w.PID))); err != nil {
				return err
			}
			writers = writers[:len(writers)-1]
		}
		if err := g.ignoreExited(m, m.seize(eng)); err != nil {
			return err
		}
		writers = append(writers, m)
	}
	return nil
}

// unlessEnded is blame, but passes one of several over that has ended.
func (g group) ignoreExited(m *source, err error) error {
	if err == nil || len(g) == 1 || protocol.CallerState(protocol.Session{Caller: int32(m.PID), Inode: m.Inode}) != protocol.CallerGone {
		return g.wrapError(m, err)
	}
	m.result.PID = 0
	return nil
}

// newcomerTime is how long a group stands still for a member that was made since it was listed.
const newMemberTimeout = 100 * time.Millisecond

// awaitNewcomers fails unless those of a process group end soon. They would stay, and with them their pipes.
func (g group) awaitNewMembers(eng *Engine) error {
	newMember := func() int32 {
		for _, m := range g {
			own, _ := proc.RelativesOf(int32(m.PID))
			for _, pid := range proc.Children(int32(m.PID)) {
				if r, _ := proc.RelativesOf(pid); m.Group && !g.has(pid) && r.Group == own.Group && r.State != 'Z' &&
					pid != m.By.PID && !surrogate.Is(int(pid)) && !eng.c.Host.IsPlaceholder(pid) {
					return pid
				}
			}
		}
		return 0
	}
	if poll.Until(eng.ctx, newMemberTimeout, func() bool { return newMember() == 0 }) {
		return nil
	}
	return fmt.Errorf("process %d is new in the group; try again", newMember())
}

// blame tells which one of several an error is about.
func (g group) wrapError(m *source, err error) error {
	if len(g) == 1 || err == nil {
		return err
	}
	return errno.New(errno.KindOf(err), "", 0, "process %d: %w", m.PID, err)
}

func (g group) processes() (all []*inject.Process) {
	for _, m := range g {
		all = append(all, m.p)
	}
	return all
}
