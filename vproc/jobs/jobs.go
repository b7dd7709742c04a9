// Package jobs divides the processes of a node into jobs, which must migrate together.
//
// Read describes a process, and Divide, which is pure, joins those that are related or share a resource. The package
// has no goroutines or locks. Its results are outdated at once, so a migration must check them again.
package jobs

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/proc"
)

// Process is a user's process, or the surrogate of one.
type Process struct {
	proc.Relatives
	PID  int32
	Name string
	UID  uint32

	Started time.Time // on this node, or slightly earlier
	Dir     string    // its working directory

	Origin     id.Node // see api.Job
	Away       id.Node // where it runs, if this is its surrogate
	Guest      bool    // it has a surrogate on another node
	ParentAway bool    // its parent is an intermediate surrogate

	UserManager bool // it is systemd --user, or one of its standard daemons
	SSHSession  bool // it is the part of sshd that serves one connection

	Devpts    uint64   // the device of its /dev/pts, which qualifies the numbers of terminals
	Shares    []string // names for its pipes, connections, terminals, shared memory and shared file offsets
	Watches   []int32  // the processes for which it has a pidfd of the kernel
	Masters   []int32  // the terminals whose masters it has open
	Terminals []int32  // the terminals that it has open
	Input     string   // the name in Shares of its standard input, if that is a pipe
	Outputs   []string // the same for its standard output and error
	Network   bool     // it has a TCP or UDP socket
	Listens   bool     // one of them waits for clients at a loopback address, or at all addresses

	Addresses []netip.Addr // see api.Job; Shares has them too

	task  int         // see proc.Task
	files []namedFile // for ReadOffsets
}

// Divide returns the jobs in order of PID. It omits the servers of logins, the caller, its ancestors and the readers
// of its output; but see omitCaller.
func Divide(all []Process, params api.SurveyParams) []api.Job {
	byPID := map[int32]*Process{}
	for i := range all {
		byPID[all[i].PID] = &all[i]
	}
	omitLoginServers(byPID)
	owned := map[terminal]bool{}
	for _, p := range byPID {
		for _, device := range p.Masters {
			owned[terminal{p.Devpts, device}] = true
		}
	}
	omitCaller(byPID, int32(params.Caller))
	logins, sets := map[int32][]*Process{}, unionFind{}
	for pid, p := range byPID {
		if p.usesLogin(owned) {
			logins[p.Session] = append(logins[p.Session], p)
			delete(byPID, pid)
		}
	}
	for _, p := range byPID {
		if byPID[p.Parent] != nil {
			sets.join(p.PID, p.Parent)
		}
		for _, pid := range p.Watches {
			if byPID[pid] != nil && byPID[pid].Away == 0 {
				sets.join(p.PID, pid)
			}
		}
		sets.join(p.PID, session(p.Session))
		for _, name := range p.Shares {
			sets.join(p.PID, name)
		}
	}
	members := map[any][]*Process{}
	for _, p := range byPID {
		members[sets.find(p.PID)] = append(members[sets.find(p.PID)], p)
	}
	groups := slices.Collect(maps.Values(members))
	if !params.Separate {
		groups = joinLoopback(groups)
	}
	var jobs []api.Job
	for _, m := range groups {
		jobs = append(jobs, describe(m, kindOf(m)))
	}
	for _, m := range logins {
		kind := api.JobLogin
		if !slices.ContainsFunc(m, func(p *Process) bool { return !p.isShell() }) {
			kind = api.JobIdleLogin
		}
		jobs = append(jobs, describe(m, kind))
	}
	slices.SortFunc(jobs, func(a, b api.Job) int { return cmp.Compare(a.PID, b.PID) })
	return jobs
}

// joinLoopback joins the free jobs of a home node that have network sockets, if one of them listens. They may connect
// to each other at any time, so none may run on a node without the others.
func joinLoopback(groups [][]*Process) (joined [][]*Process) {
	byHome := map[id.Node][][]*Process{}
	for _, m := range groups {
		if kindOf(m) != api.JobFree || !slices.ContainsFunc(m, func(p *Process) bool { return p.Network }) {
			joined = append(joined, m)
			continue
		}
		home := describe(m, api.JobFree).Home()
		byHome[home] = append(byHome[home], m)
	}
	for _, parts := range byHome {
		m := slices.Concat(parts...)
		if len(m) <= api.MaxJobSize && slices.ContainsFunc(m, func(p *Process) bool { return p.Listens }) {
			parts = [][]*Process{m}
		}
		joined = append(joined, parts...)
	}
	return joined
}

type terminal struct {
	devpts uint64
	device int32
}

// session is a session ID as a key of unionFind.
type session int32

// omitCaller does nothing if the caller runs in a terminal multiplexer, which is a job like any other.
func omitCaller(byPID map[int32]*Process, caller int32) {
	first := byPID[caller]
	var lineage []*Process
	for p := first; p != nil && len(lineage) < len(byPID); p = byPID[p.Parent] { // reused PIDs could form a loop
		lineage = append(lineage, p)
	}
	if slices.ContainsFunc(lineage, (*Process).isMultiplexer) {
		return
	}
	for _, p := range lineage {
		delete(byPID, p.PID)
	}
	for writers := []*Process{first}; first != nil && len(writers) > 0; writers = writers[1:] {
		for pid, p := range byPID {
			if p.Input != "" && slices.Contains(writers[0].Outputs, p.Input) {
				writers = append(writers, p)
				delete(byPID, pid)
			}
		}
	}
}

// usesLogin reports whether a process depends on a terminal that no job provides, such as one of sshd or a console.
// The terminal of a guest is that of its caller.
func (p *Process) usesLogin(owned map[terminal]bool) bool {
	return p.Terminal != 0 && !owned[terminal{p.Devpts, p.Terminal}] && !p.Guest &&
		(p.Session == p.PID || p.Group == p.Foreground || slices.Contains(p.Terminals, p.Terminal))
}

// isMultiplexer reports whether a process provides terminals that outlive a login, unlike sudo or a terminal emulator.
func (p *Process) isMultiplexer() bool {
	return len(p.Masters) > 0 && slices.Contains([]string{"tmux: server", "screen"}, p.Name)
}

// isShell reports whether the end of a process loses no work. That includes `ssi reboot --rolling`.
func (p *Process) isShell() bool {
	return p.Away == 0 && slices.Contains([]string{"login", "su", "sudo", "sh", "dash", "bash", "bash-ll", "zsh",
		"ksh", "csh", "tcsh", "fish", "ssi"}, p.Name)
}

func kindOf(members []*Process) api.JobKind {
	switch {
	case !slices.ContainsFunc(members, func(p *Process) bool { return !p.Guest }):
		return api.JobGuests
	case slices.ContainsFunc(members, func(p *Process) bool { return p.Guest || p.ParentAway }):
		return api.JobMixed
	}
	return api.JobFree
}

func describe(members []*Process, kind api.JobKind) api.Job {
	job, byPID := api.Job{Kind: kind}, map[int32]*Process{}
	for _, p := range members {
		byPID[p.PID] = p
	}
	for _, pid := range slices.Sorted(maps.Keys(byPID)) {
		p := byPID[pid]
		if job.PID == 0 && byPID[p.Parent] == nil {
			job.PID, job.Name, job.UID, job.Origin = id.PID(pid), p.Name, p.UID, p.Origin
		}
		if kind == api.JobMixed && p.Guest && byPID[p.Parent] == nil {
			job.Callers = append(job.Callers, id.PID(pid))
		}
		job.Addresses = append(job.Addresses, p.Addresses...)
		if job.Server = job.Server || p.Listens; p.Away == 0 {
			job.PIDs = append(job.PIDs, id.PID(pid))
			continue
		} else if job.Away == nil {
			job.Away = map[id.PID]id.Node{}
		}
		job.Away[id.PID(pid)] = p.Away
	}
	for _, p := range members {
		home := cmp.Or(p.Origin, id.PID(p.PID).Home())
		if kind == api.JobFree && byPID[p.Parent] == nil && home != job.Home() {
			job.OtherHomes = append(job.OtherHomes, home)
		}
	}
	job.OtherHomes = slices.Compact(slices.Sorted(slices.Values(job.OtherHomes)))
	slices.SortFunc(job.Addresses, netip.Addr.Compare)
	job.Addresses = slices.Compact(job.Addresses)
	return job
}

// unionFind maps each key to another one of its set. The representative of a set has no entry.
type unionFind map[any]any

func (u unionFind) find(key any) any {
	next, ok := u[key]
	if !ok {
		return key
	}
	u[key] = u.find(next)
	return u[key]
}

func (u unionFind) join(a, b any) {
	if a, b = u.find(a), u.find(b); a != b {
		u[a] = b
	}
}
