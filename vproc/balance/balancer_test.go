package balance

import (
	"maps"
	"strings"
	"testing"
	"time"

	"ssi/internal/id"
)

// table has nodes of two CPUs with so many tasks.
func table(at time.Time, running ...int) (t Table) {
	for i, n := range running {
		t = append(t, Load{Node: id.Node(i + 1), At: at, CPUs: 2, Running: n, MemTotal: 2 << 30, MemAvailable: 1 << 30})
	}
	return t
}

// watch has a balancer see one task twice, up to now.
func watch(b *Balancer, task Task, now time.Time) *Balancer {
	task.PID, task.Threads = 7, max(1, task.Threads)
	b.Observe([]Task{task}, now.Add(-time.Second))
	b.Observe([]Task{task}, now)
	return b
}

func TestReasons(t *testing.T) {
	now := time.Unix(1000, 0)
	for _, c := range []struct {
		task  Task
		table Table
		to    id.Node
		says  string
	}{
		{Task{}, table(now, 4, 2, 0), 3, "4 tasks on 2 CPUs here, 0 tasks on 2 CPUs there; it would save 0.50 s"},
		{Task{}, table(now, 2, 0), 0, "a CPU for each"},
		{Task{}, table(now, 4, 3), 0, "clearly faster"},
		{Task{}, table(now, 41, 39), 0, "clearly faster"},
		{Task{}, nil, 0, "not known"},
		{Task{}, append(table(now, 4), table(now.Add(-time.Minute), 0, 0)[1]), 0, "node 2 is not a target"},
		{Task{}, append(table(now, 4), table(now.Add(time.Minute), 0, 0)[1]), 0, "not reported its load recently"},
		{Task{Threads: 4}, table(now, 4, 0), 0, "no node has room for its 4 busy threads"},
		{Task{Bytes: 1 << 30, CPU: time.Hour}, table(now, 4, 0), 0, "and 1024 MiB"},
		{Task{Bytes: 100 << 20}, table(now, 4, 0), 0, "would save 0.50 s and cost 1.03 s"},
		{Task{Bytes: 100 << 20, CPU: time.Minute}, table(now, 4, 0), 2, "would save 30.00 s"},
		{Task{Channels: 2}, table(now, 4, 0), 0, "2 sockets and pipes"},
		{Task{Guest: true, Age: time.Second}, table(now, 4, 0), 0, "arrived only recently"},
		{Task{Unfit: "it is pinned"}, table(now, 4, 0), 0, "it is pinned"},
	} {
		b := watch(New(1), c.task, now)
		all, said := b.Explain(c.table, now), ""
		for _, d := range all {
			said += d.Why + "\n"
		}
		if all[0].To != c.to || !strings.Contains(said, c.says) {
			t.Errorf("%+v: %+v, want node %d and %q", c.task, all, c.to, c.says)
		}
		if moves := b.Decide(c.table, now); len(moves) != min(1, int(c.to)) || c.to != 0 && moves[0] != all[0] {
			t.Errorf("%+v: it explains %+v and does %+v", c.task, all, moves)
		}
	}
}

// A process that could not move is left alone for longer and longer, and then tried on another node.
func TestRefused(t *testing.T) {
	now, b := time.Unix(1000, 0), New(1)
	var tries []Decision
	for range 8 * 60 / 2 {
		now = now.Add(2 * time.Second)
		for _, d := range watch(b, Task{}, now).Decide(table(now, 4, 0, 0), now) {
			if first := b.Refused(d, "no", now); first != (len(tries) == 0) {
				t.Errorf("try %d: first is %v", len(tries), first)
			}
			tries = append(tries, d)
		}
	}
	if len(tries) != 4 || tries[0].To != 2 || tries[1].To != 3 { // after 0, 1, 3 and 7 minutes
		t.Errorf("%+v", tries)
	}
	if len(watch(b, Task{Start: 1}, now).Decide(table(now, 4, 0), now)) != 1 {
		t.Error("the next process with its PID stays, too")
	}
}

// A node whose processes are not worth a move does not keep others from the room.
func TestOffers(t *testing.T) {
	now := time.Unix(1000, 0)
	b := watch(New(1), Task{Channels: 100}, now)
	before := b.Offers(now)
	if b.Decide(table(now, 4, 0), now); before != 1 || b.Offers(now) != 0 {
		t.Errorf("it offers %d, then %d", before, b.Offers(now))
	}
}

func TestChooser(t *testing.T) {
	now := time.Unix(1000, 0)
	var c Chooser
	var all []*Placement
	burst := func(loads Table, n int, want map[id.Node]int) {
		t.Helper()
		got := map[id.Node]int{}
		for range n {
			p := c.Choose(loads, 1, now)
			all = append(all, p)
			got[p.Node]++
		}
		if !maps.Equal(got, want) {
			t.Errorf("%v, want %v", got, want)
		}
	}
	burst(table(now, 0, 0, 0, 0), 2, map[id.Node]int{1: 2})
	burst(table(now, 0, 0, 0, 0), 14, map[id.Node]int{1: 2, 2: 4, 3: 4, 4: 4})
	for _, p := range all {
		p.Begun(now)
	}
	now = now.Add(time.Second) // those of node 3 have ended; nothing counts twice
	burst(table(now, 4, 4, 0, 4), 4, map[id.Node]int{3: 4})
	for _, p := range all {
		p.Ended()
	}
	burst(table(now, 4, 4, 0, 4), 4, map[id.Node]int{3: 4})
	burst(nil, 1, map[id.Node]int{1: 1})
}
