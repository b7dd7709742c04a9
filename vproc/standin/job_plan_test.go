package standin

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"ssi/internal/testkit"
)

// kernel models the rules of Linux for parents, process groups and sessions.
type kernel map[int32]Member

func (k kernel) uses(pid int32) bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(k)), func(m Member) bool {
		return m.PID == pid || m.Group == pid || m.Session == pid
	})
}

func (k kernel) hasGroup(group, session int32) bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(k)), func(m Member) bool {
		return m.Group == group && (session == 0 || m.Session == session)
	})
}

// apply reports whether Linux would allow the step.
func (k kernel) apply(s step) bool {
	by, exists := k[s.by]
	switch {
	case !exists:
		return false
	case s.do == forkChild && !k.uses(s.pid):
		k[s.pid] = Member{PID: s.pid, Parent: s.by, Group: by.Group, Session: by.Session}
	case s.do == forkSibling && !k.uses(s.pid):
		k[s.pid] = Member{PID: s.pid, Parent: by.Parent, Group: by.Group, Session: by.Session}
	case s.do == newSession && !k.hasGroup(s.by, 0):
		k[s.by] = Member{PID: s.by, Parent: by.Parent, Group: s.by, Session: s.by}
	case s.do == joinGroup && by.Session != s.by && (s.pid == s.by || k.hasGroup(s.pid, by.Session)):
		by.Group = s.pid
		k[s.by] = by
	case s.do == exit:
		delete(k, s.by)
		for pid, m := range k {
			if m.Parent == s.by {
				m.Parent = 1
				k[pid] = m
			}
		}
	default:
		return false
	}
	return true
}

func (k kernel) members() (all []Member) {
	for _, pid := range slices.Sorted(maps.Keys(k)) {
		all = append(all, k[pid])
	}
	return all
}

// TestPlanJob: the plan rebuilds the processes that a random history has left, or is refused.
func TestPlanJob(t *testing.T) {
	const histories = 5000
	refused := 0
	for n := range uint64(histories) {
		r, want := rand.New(rand.NewPCG(n, 0)), kernel{100: {PID: 100, Parent: 1, Group: 100, Session: 100}}
		for next := int32(101); next < 125 && len(want) > 0; next++ {
			all := want.members()
			s := step{[]action{forkChild, forkChild, forkChild, newSession, joinGroup, joinGroup, exit}[r.IntN(7)],
				all[r.IntN(len(all))].PID, next}
			if s.do == joinGroup {
				s.pid = []int32{s.by, all[r.IntN(len(all))].Group}[r.IntN(2)]
			}
			want.apply(s)
		}
		steps, err := planJob(want.members())
		if err != nil {
			refused++
			continue
		}
		got := kernel{seed: {PID: seed, Parent: 1, Group: 2, Session: 2}}
		for _, s := range steps {
			if !got.apply(s) {
				t.Fatalf("history %d: step %v of %v is not allowed for %v", n, s, steps, want.members())
			}
		}
		testkit.Equal(t, fmt.Sprint("history ", n), got.members(), want.members())
	}
	if refused > histories/100 {
		t.Errorf("%d of %d jobs were refused", refused, histories)
	}
}
