package adoption

import (
	"maps"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
)

// Process is an adopted process.
type Process struct {
	Node        id.Node // its host
	User, Saved uint32  // its real and saved user IDs, which decide who may signal it
	Arriving    bool    // it is a copy that is not committed yet
	State       byte    // as in proc_pid_stat(5); 0 if unknown
}

// Report lists the IDs of one home node that a host uses.
type Report struct {
	Processes map[id.PID]Process
	Others    []id.PID                   // of threads, zombies, process groups and sessions
	Exits     map[id.PID]unix.WaitStatus // of recently exited processes
	// Departures changes before any of these IDs migrates away from the host. It is read after the other fields.
	Departures uint64
}

// Holds tells rexecd which IDs to hold.
type Holds struct {
	Processes map[id.PID]Process
	Others    []id.PID
	Exits     map[id.PID]unix.WaitStatus
	// Complete means that all other IDs are unused, unless they have left this node after Began.
	Complete bool
	Began    time.Duration // a sys.Boottime
}

// Result is rexecd's answer to Holds.
type Result struct {
	Held      int      // the number of IDs
	Conflicts []id.PID // the PIDs that are in use both here and on a host
}

// Request is the message on a connection to rexecd. The reply is a Result if it has Holds, a ClaimResult if it has a
// Claim, and otherwise a Report.
type Request struct {
	Claim []id.PID `json:",omitempty"`
	Home  id.Node
	Holds *Holds
}

// merge combines the reports of one round of queries.
//
// The hosts answer at different times, so a migration can hide an ID from all of them. The result is therefore
// complete only if every member has answered, with the same Departures as in an earlier round.
func merge(members []id.Node, reports, earlier map[id.Node]*Report) Holds {
	h := Holds{Processes: map[id.PID]Process{}, Exits: map[id.PID]unix.WaitStatus{}, Complete: true}
	for _, n := range members {
		r, before := reports[n], earlier[n]
		h.Complete = h.Complete && r != nil && before != nil && r.Departures == before.Departures
		if r == nil {
			continue
		}
		for pid, p := range r.Processes {
			if _, known := h.Processes[pid]; !known || !p.Arriving {
				p.Node = n
				h.Processes[pid] = p
			}
		}
		h.Others = append(h.Others, r.Others...)
		maps.Copy(h.Exits, r.Exits)
	}
	slices.Sort(h.Others)
	h.Others = slices.DeleteFunc(slices.Compact(h.Others), func(pid id.PID) bool {
		_, isProcess := h.Processes[pid]
		return isProcess
	})
	return h
}
