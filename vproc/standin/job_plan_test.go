package standin

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"ssi/internal/testkit"
)

// kernel models the rules of Linux for parents, process groups and sessions. A Terminal marks a subreaper.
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
	case s.do == startReaping || s.do == stopReaping:
		by.Terminal = map[action]*Terminal{startReaping: {}}[s.do]
		k[s.by] = by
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
		heir := by.Parent
		for heir != 1 && k[heir].Terminal == nil {
			heir = k[heir].Parent
		}
		for pid, m := range k {
			if m.Parent == s.by {
				m.Parent = heir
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

// TestPlanJob: the plan rebuilds the processes that a random history has left.
func TestPlanJob(t *testing.T) {
	usual := []action{forkChild, forkChild, forkChild, newSession, joinGroup, joinGroup, exit}
	all := append(usual, forkSibling, startReaping, startReaping, stopReaping, newSession, exit)
	t.Run("fork", func(t *testing.T) { testPlanJob(t, usual, 5000, 24) })
	t.Run("subreapers and CLONE_PARENT", func(t *testing.T) { testPlanJob(t, all, 1000, 50) })
	t.Run("large", func(t *testing.T) { testPlanJob(t, append(all, forkChild, forkSibling), 5, 1500) })
}

func testPlanJob(t *testing.T, actions []action, histories uint64, length int32) {
	for n := range histories {
		r, want := rand.New(rand.NewPCG(n, 0)), kernel{100: {PID: 100, Parent: 1, Group: 100, Session: 100}}
		for next := int32(101); next <= 100+length; next++ {
			all := want.members()
			s := step{actions[r.IntN(len(actions))], all[r.IntN(len(all))].PID, next}
			if s.do == joinGroup {
				s.pid = []int32{s.by, all[r.IntN(len(all))].Group}[r.IntN(2)]
			}
			if s.do != exit || len(all) > 1 {
				want.apply(s)
			}
		}
		for pid := range want {
			want.apply(step{do: stopReaping, by: pid})
		}
		steps, err := planJob(want.members())
		if err != nil {
			t.Fatalf("history %d: %v: %v", n, err, want.members())
		}
		got := kernel{seed: {PID: seed, Parent: 1, Group: 2, Session: 2}}
		for _, s := range steps {
			if !got.apply(s) {
				t.Fatalf("history %d: step %v of %v is not allowed for %v", n, s, steps, want.members())
			}
		}
		testkit.Equal(t, fmt.Sprint("history ", n), got.members(), want.members())
	}
}

// TestPlanTables: a table passes through the relatives between its members, unless they need another one.
func TestPlanTables(t *testing.T) {
	members := []Member{{PID: 10, Parent: 1}, {PID: 11, Parent: 10, Table: 11}, {PID: 12, Parent: 10, Table: 11},
		{PID: 13, Parent: 10}}
	for i := range members {
		members[i].Group, members[i].Session = 10, 10
	}
	steps, err := planJob(members)
	testkit.Must(t, err)
	inherits, err := planTables(members, steps)
	testkit.Must(t, err)
	testkit.Equal(t, "tasks with CLONE_FILES", inherits, map[int32]bool{11: true, 12: true})
	members[0].Table, members[3].Table = 10, 10
	if _, err := planTables(members, steps); err == nil {
		t.Error("process 10 passes on two tables")
	}
}
