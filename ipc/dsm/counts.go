package dsm

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/ipc/coherence"
)

const (
	// Hand-overs are counted for periods of countTime, and page by page for maxCounted pages in each.
	countTime, maxCounted = 2 * time.Second, 1024
	maxHottest            = 5
)

// counts is the hand-overs of an object in this period and the one before.
type counts struct{ periods [2]period }

type period struct {
	began time.Time
	all   int
	pages map[coherence.Page]turns
}

type turns struct{ count, tid int }

func (c *counts) count(f *fault) {
	p := &c.periods[0]
	if p.pages == nil {
		p.pages = map[coherence.Page]turns{}
	}
	if p.all++; len(p.pages) < maxCounted || p.pages[f.page].count > 0 {
		p.pages[f.page] = turns{p.pages[f.page].count + 1, f.tid}
	}
}

// age begins a new period when it is time, and forgets the pins that are over.
func (o *Object) age() {
	if now := time.Now(); now.Sub(o.periods[0].began) > countTime {
		o.periods = [2]period{{began: now}, o.periods[0]}
		clear(o.updated)
	}
	maps.DeleteFunc(o.pins, func(_ coherence.Page, p pin) bool { return time.Since(p.since) > maxPin })
}

// pages is api.MethodPages.
func (s *Service) pages(context.Context, struct{}) (reply api.PagesReply, _ error) {
	for _, o := range s.Objects("") {
		if m, shared := o.describe(); shared {
			for i, p := range m.Hottest {
				m.Hottest[i].PID = int32(processOf(int(p.PID)))
			}
			for _, pid := range slices.Sorted(maps.Keys(o.Users())) {
				m.PIDs = append(m.PIDs, int32(pid))
			}
			reply.Objects = append(reply.Objects, m)
		}
		o.Close()
	}
	slices.SortFunc(reply.Objects, func(a, b api.SharedMemory) int {
		return cmp.Or(cmp.Compare(a.Home, b.Home), cmp.Compare(a.Object, b.Object))
	})
	return reply, nil
}

// describe has threads for processes.
func (o *Object) describe() (m api.SharedMemory, shared bool) {
	o.s.mu.Lock()
	defer o.s.unlock()
	m = api.SharedMemory{Object: o.Key.Name, Home: o.Key.Home, Size: int64(o.length())}
	var st unix.Stat_t
	switch _ = unix.Fstat(o.fd, &st); {
	case o.home != nil:
		m.Pages, m.Lost, m.Nodes = st.Blocks*512/pageSize, int64(o.home.Lost()), o.home.Members()
	case o.member != nil:
		m.Pages = int64(o.member.Count())
	case o.failed != nil:
		m.Lost = int64(coherence.Pages(uint64(m.Size)))
	}
	now, before := o.periods[0], o.periods[1]
	seconds := countTime.Seconds() + time.Since(now.began).Seconds()
	if time.Since(before.began) > 3*countTime { // it was native then
		seconds = max(min(time.Since(now.began), countTime), sweepTime).Seconds()
	}
	m.Handovers = float64(now.all+before.all) / seconds
	pages := map[coherence.Page]turns{}
	maps.Copy(pages, before.pages)
	for p, t := range now.pages {
		pages[p] = turns{t.count + pages[p].count, t.tid}
	}
	for p, t := range pages {
		if t.count > 1 {
			m.Hottest = append(m.Hottest, api.HotPage{Offset: int64(p) * pageSize,
				Handovers: float64(t.count) / seconds, PID: int32(t.tid)})
		}
	}
	slices.SortFunc(m.Hottest, func(a, b api.HotPage) int {
		return cmp.Or(cmp.Compare(b.Handovers, a.Handovers), cmp.Compare(a.Offset, b.Offset))
	})
	m.Hottest = m.Hottest[:min(len(m.Hottest), maxHottest)]
	return m, !o.native()
}
