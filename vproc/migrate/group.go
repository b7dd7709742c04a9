package migrate

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/proc"
	"ssi/vproc/inject"
	"ssi/vproc/internal/poll"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/surrogate"
)

// group is a set of processes that migrate together; usually there is only one. All are frozen before any is dumped,
// and none is committed until the target has restored all. Shared resources remain shared (image.Set).
type group []*source

// maxGroupSize is the maximum number of processes in a migration other than of a job. Each of them then needs a stream
// between the node daemons.
const maxGroupSize = 128

func (g group) has(pid int32) bool {
	return slices.ContainsFunc(g, func(m *source) bool { return int32(m.PID) == pid })
}

// sort puts the group in restore order: parents before children, and processes that return home last.
func (g group) sort() {
	for _, m := range g {
		for pid := int32(m.PID); pid > 0 && len(m.lineage) < api.MaxJobSize; {
			own, _ := proc.RelativesOf(pid)
			m.lineage, pid = append(m.lineage, pid), own.Parent
		}
		slices.Reverse(m.lineage)
	}
	slices.SortStableFunc(g, func(a, b *source) int {
		return cmp.Or(int(protocol.Flag(a.goesHome()))-int(protocol.Flag(b.goesHome())), len(a.lineage)-len(b.lineage))
	})
}

// seize stops the processes in the order in which a shell creates a pipeline. A pipe between two of them may pass
// through their home node, so the output of a writer and its descendants is flushed while the reader still runs.
func (g group) seize(eng *Engine) error {
	var writers group // stopped, and each an ancestor of the next
	byLineage := func(a, b *source) int { return slices.Compare(a.lineage, b.lineage) }
	for _, m := range slices.SortedFunc(slices.Values(g), byLineage) {
		for _, w := range slices.Backward(writers) {
			if slices.Contains(m.lineage, int32(w.PID)) {
				break
			}
			if err := g.ignoreExited(eng, w, eng.flush(int32(w.PID))); err != nil {
				return err
			}
			writers = writers[:len(writers)-1]
		}
		if err := g.ignoreExited(eng, m, m.seize(eng)); err != nil {
			return err
		}
		writers = append(writers, m)
	}
	return nil
}

// ignoreExited is like wrapError, but ignores the error if m is one of several processes and is exiting.
func (g group) ignoreExited(eng *Engine, m *source, err error) error {
	if err == nil || len(g) == 1 || !exitsSoon(eng.ctx, m.PID) {
		return g.wrapError(m, err)
	}
	m.result.PID = 0
	return nil
}

// newMemberTimeout is how long a frozen process group waits for a member created after the group was listed.
const newMemberTimeout = 100 * time.Millisecond

// awaitNewMembers fails unless new members of the process group exit soon. They and their pipes would stay behind.
func (g group) awaitNewMembers(eng *Engine) error {
	if !slices.ContainsFunc(g, func(m *source) bool { return m.Group }) {
		return nil
	}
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
	return fmt.Errorf("process %d joined the group during the migration; try again", newMember())
}

// wrapError adds the PID to an error if the group has several processes.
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
