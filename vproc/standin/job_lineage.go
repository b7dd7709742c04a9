package standin

import "slices"

// A member that a subreaper has adopted, or that was created with CLONE_PARENT, can be in a session in which its
// parent has never been. It is then forked by some descendant of its parent, through a helper. The parent is a
// subreaper while that helper exits. See decision 0129.

// maxSearch bounds how often a search looks at a process.
const maxSearch = 1 << 23

// lineage is a process and those that it forks. It may be a helper for a session leader that has exited.
type lineage struct {
	Member
	before, after []*lineage // are forked before and after its setsid(2)
}

// search finds lineages in which each member descends from its parent, and is forked in its session.
type search struct{ visits int }

// planLineages is the alternative to planTree. It reports whether it has found a way.
func (p *planner) planLineages() bool {
	all, gone := slices.Clone(p.members), map[int32]bool{}
	for _, m := range p.members {
		if !p.has(m.Session) && !gone[m.Session] {
			all, gone[m.Session] = append(all, Member{PID: m.Session, Parent: 1, Session: m.Session}), true
		}
	}
	var s search
	for _, part := range s.split(all) {
		l := s.arrange(part, 0)
		if l == nil {
			return false
		}
		p.follow(seed, l)
	}
	return true
}

// follow plans a lineage. Each process moves up to its parent after its descendants, which need its ancestors.
func (p *planner) follow(by int32, l *lineage) {
	var helper int32
	if l.Parent == by {
		p.add(forkChild, by, l.PID)
	} else {
		helper = p.forkOrphan(by, l.PID)
	}
	if !p.has(l.PID) {
		p.helpers = append(p.helpers, l.PID)
	}
	for _, next := range l.before {
		p.follow(l.PID, next)
	}
	if l.leads() {
		p.add(newSession, l.PID, 0)
	}
	for _, next := range l.after {
		p.follow(l.PID, next)
	}
	switch {
	case helper == 0:
	case l.Parent == 1:
		p.add(exit, helper, 0)
	default:
		p.add(startReaping, l.Parent, 0)
		p.add(exit, helper, 0)
		p.add(stopReaping, l.Parent, 0)
	}
}

func (m Member) leads() bool { return m.Session == m.PID }

// split divides processes into independent parts. Each process is in the part of its parent and its session's leader.
func (s *search) split(all []Member) (parts [][]Member) {
	s.visits += len(all)
	index, root := make(map[int32]int, len(all)), make([]int, len(all))
	for i, m := range all {
		index[m.PID], root[i] = i, i
	}
	find := func(i int) int {
		for ; root[i] != i; i = root[i] {
			root[i] = root[root[i]]
		}
		return i
	}
	for i, m := range all {
		for _, pid := range []int32{m.Parent, m.Session} {
			if other, has := index[pid]; has {
				root[find(i)] = find(other)
			}
		}
	}
	number := map[int]int{}
	for i, m := range all {
		if _, has := number[find(i)]; !has {
			number[find(i)], parts = len(parts), append(parts, nil)
		}
		parts[number[find(i)]] = append(parts[number[find(i)]], m)
	}
	return parts
}

// arrange returns a lineage for a part whose first process is forked in a session, or nil.
func (s *search) arrange(part []Member, session int32) *lineage {
	for _, first := range s.candidates(part, session) {
		if s.visits > maxSearch {
			break
		}
		rest := s.split(slices.DeleteFunc(slices.Clone(part), func(m Member) bool { return m.PID == first.PID }))
		if first.leads() && slices.ContainsFunc(rest, func(part []Member) bool {
			return inSession(part, session) && inSession(part, first.PID)
		}) {
			continue
		}
		if l := s.branch(first, rest, session); l != nil {
			return l
		}
	}
	return nil
}

// branch returns the lineage in which first forks the parts, or nil.
func (s *search) branch(first Member, parts [][]Member, session int32) *lineage {
	l := &lineage{Member: first}
	for _, part := range parts {
		list, in := &l.before, session
		if first.leads() && inSession(part, first.PID) {
			list, in = &l.after, first.PID
		}
		next := s.arrange(part, in)
		if next == nil {
			return nil
		}
		*list = append(*list, next)
	}
	return l
}

func inSession(part []Member, session int32) bool {
	return slices.ContainsFunc(part, func(m Member) bool { return m.Session == session })
}

// candidates returns the processes that may come first in a part, the most promising first. A member of the current
// session is always a good choice. A leader is a bad one if a member of its session descends from one of another.
func (s *search) candidates(part []Member, session int32) []Member {
	s.visits += len(part)
	byPID := make(map[int32]Member, len(part))
	for _, m := range part {
		byPID[m.PID] = m
	}
	var ready []Member
	blocked, belowLeader := map[int32]bool{}, map[int32]bool{} // by session
	for _, m := range part {
		parent, waits := byPID[m.Parent]
		switch {
		case !waits && m.Session == session:
			return []Member{m}
		case !waits && m.leads():
			ready = append(ready, m)
		}
		for ; waits && parent.Session != m.Session && !m.leads(); parent, waits = byPID[parent.Parent] {
			if belowLeader[m.Session], s.visits = true, s.visits+1; !parent.leads() || s.visits > maxSearch {
				blocked[m.Session] = true
				break
			}
		}
	}
	if blocked[session] {
		return nil
	}
	ready = slices.DeleteFunc(ready, func(m Member) bool { return blocked[m.PID] })
	late := func(m Member) bool { return belowLeader[m.PID] }
	return append(slices.DeleteFunc(slices.Clone(ready), late),
		slices.DeleteFunc(ready, func(m Member) bool { return !late(m) })...)
}
