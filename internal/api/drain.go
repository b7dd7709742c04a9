package api

import "ssi/internal/id"

// Methods from which package drain builds `ssi drain`. They act on any node, and require root.
const (
	MethodSurvey      = "ssi.drain.Survey"  // SurveyParams → Survey
	MethodMigrateFrom = "ssi.drain.Migrate" // MigrateFrom → Migrated
)

// SurveyParams asks what would end with a node.
type SurveyParams struct {
	Node   id.Node `json:"node"`
	Caller id.PID  `json:"caller,omitempty"` // is omitted, with its ancestors and the readers of its output
}

// Survey lists what would end with a node, other than its services.
type Survey struct {
	Jobs    []Job    `json:"jobs,omitempty"`
	Objects []string `json:"objects,omitempty"` // IPC objects, and what the node serves to migrated processes
}

// Job is a set of processes on one node that are related, or that share pipes, sockets or memory.
type Job struct {
	Kind JobKind `json:"kind"`
	PID  id.PID  `json:"pid"` // of its first process without a parent in the job
	Name string  `json:"name"`
	UID  uint32  `json:"uid"`

	PIDs    []id.PID           `json:"pids,omitempty"`    // the members that run on the node
	Away    map[id.PID]id.Node `json:"away,omitempty"`    // those that have only a surrogate there
	Network bool               `json:"network,omitempty"` // it has TCP or UDP sockets
}

// JobKind says how a job is tied to its node.
type JobKind string

// The kinds of jobs.
const (
	JobFree      JobKind = "free"       // another node can adopt it
	JobGuests    JobKind = "guests"     // all members have surrogates on other nodes
	JobMixed     JobKind = "mixed"      // some members have surrogates or parents on other nodes
	JobLogin     JobKind = "login"      // it uses a terminal of the node
	JobIdleLogin JobKind = "idle login" // the same, but it is only a shell
)

// MigrateFrom is a MigrateProcess for the processes of any node.
type MigrateFrom struct {
	Node id.Node `json:"node"`
	MigrateProcess
}
