package standin

import (
	"fmt"
	"slices"
)

// Member is a process of a job. Its Parent is 1 unless that is a member too. A negative Group or Session, which must
// be below -32767, stands for a new one with any ID.
type Member struct {
	PID, Parent, Group, Session int32
	Table                       int32     // the same for the members that share a descriptor table, otherwise 0
	Terminal                    *Terminal // only for the leader of a session
	Template                    *Template // the same for all members; may be nil
}

// Terminal is the controlling terminal of a session.
type Terminal struct {
	FD         int
	Foreground int32 // a process group, which may no longer exist
}

// action is a kind of step.
type action int

const (
	forkChild    action = iota // by creates pid as its child
	forkSibling                // by, a child of init, creates pid as another one
	newSession                 // by calls setsid(2), and takes the session's terminal
	joinGroup                  // by moves itself to the process group pid
	exit                       // by, a helper, exits; init or the nearest subreaper adopts its children
	startReaping               // by becomes a subreaper
	stopReaping                // by ceases to be one
)

// step is one action in building a job. A negative PID stands for a helper that may have any PID.
type step struct {
	do      action
	by, pid int32
}

// seed is the helper with which a plan starts. It is a child of init.
const seed = -1

// planner computes the steps that create the processes of a job with their parents, groups and sessions.
//
// A process can enter a session only by being forked in it, and a group only while that has a member. Helpers stand in
// for the leaders that have exited.
type planner struct {
	members  []Member
	byPID    map[int32]Member
	children map[int32][]Member // by parent
	steps    []step
	created  map[int32]bool
	helpers  []int32 // exit at the end
}

// planJob returns the steps for a job, or an error if its processes cannot be related that way.
func planJob(members []Member) ([]step, error) {
	p := newPlanner(members)
	if stray := p.planTree(); stray != 0 {
		if p = newPlanner(members); !p.planLineages() {
			return nil, fmt.Errorf("process %d is in a session that cannot be created below its parent", stray)
		}
	}
	p.planGroups()
	for _, helper := range slices.Backward(p.helpers) {
		p.add(exit, helper, 0)
	}
	return p.steps, nil
}

func newPlanner(members []Member) *planner {
	p := &planner{members: members, byPID: map[int32]Member{}, children: map[int32][]Member{},
		created: map[int32]bool{}, helpers: []int32{seed}}
	for _, m := range members {
		p.byPID[m.PID], p.children[m.Parent] = m, append(p.children[m.Parent], m)
	}
	return p
}

// planTree has each member fork its children. It returns a member that cannot be created that way, or 0.
func (p *planner) planTree() (stray int32) {
	for _, m := range p.children[1] {
		switch session := p.birthSession(m); {
		case session == 0:
			p.add(forkSibling, seed, m.PID)
			p.build(m, 0)
		case !p.has(session):
			if !p.created[session] {
				p.addHelper(forkSibling, seed, session)
				p.add(newSession, session, 0)
			}
			p.add(forkSibling, session, m.PID)
			p.build(m, session)
		} // the leader creates the others
	}
	if i := slices.IndexFunc(p.members, func(m Member) bool { return !p.created[m.PID] }); i >= 0 {
		return p.members[i].PID
	}
	return 0
}

func (p *planner) add(do action, by, pid int32) {
	p.steps = append(p.steps, step{do, by, pid})
	if do == forkChild || do == forkSibling {
		p.created[pid] = true
	}
}

func (p *planner) addHelper(do action, by, pid int32) {
	p.add(do, by, pid)
	p.helpers = append(p.helpers, pid)
}

func (p *planner) has(pid int32) bool {
	_, is := p.byPID[pid]
	return is
}

// forkOrphan plans a child of a new helper of by, and returns that helper.
func (p *planner) forkOrphan(by, pid int32) (helper int32) {
	helper = seed - 1 - int32(len(p.steps))
	p.add(forkChild, by, helper)
	p.add(forkChild, helper, pid)
	return helper
}

// birthSession returns the session in which a member must be created, or 0 if any will do.
func (p *planner) birthSession(m Member) int32 {
	if m.Session != m.PID {
		return m.Session
	}
	for _, child := range p.children[m.PID] {
		if session := p.birthSession(child); session != 0 && session != m.PID {
			return session // it forked that child before setsid(2)
		}
	}
	return 0
}

// build plans the descendants of a member that has been created in a session.
func (p *planner) build(m Member, session int32) {
	p.forkChildren(m, session)
	if m.Session != m.PID {
		return
	}
	p.add(newSession, m.PID, 0)
	p.forkChildren(m, m.PID)
	for _, orphan := range p.children[1] {
		if p.birthSession(orphan) == m.PID {
			p.add(exit, p.forkOrphan(m.PID, orphan.PID), 0)
			p.build(orphan, m.PID)
		}
	}
}

// forkChildren plans the remaining children that a member can create while it is in a session.
func (p *planner) forkChildren(m Member, session int32) {
	for _, child := range p.children[m.PID] {
		if needs := p.birthSession(child); !p.created[child.PID] && (needs == 0 || needs == session) {
			p.add(forkChild, m.PID, child.PID)
			p.build(child, session)
		}
	}
}

// planGroups moves the members out of the groups of their session leaders.
func (p *planner) planGroups() {
	exists := map[int32]bool{}
	for _, m := range p.members {
		if m.Group == m.Session || exists[m.Group] {
			continue
		}
		if exists[m.Group] = true; !p.has(m.Group) {
			p.addHelper(forkChild, m.PID, m.Group)
		}
		p.add(joinGroup, m.Group, m.Group)
	}
	for _, founder := range []bool{false, true} { // a member may have left the group that it created
		for _, m := range p.members {
			if exists[m.PID] == founder && m.Group != m.PID && (founder || m.Group != m.Session) {
				p.add(joinGroup, m.PID, m.Group)
			}
		}
	}
}
