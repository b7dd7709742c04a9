package api

import (
	"cmp"
	"net/netip"
	"time"

	"ssi/internal/id"
)

// Methods from which package drain builds `ssi drain`. They act on any node, and require root.
const (
	MethodSurvey      = "ssi.drain.Survey"  // SurveyParams → Survey
	MethodMigrateFrom = "ssi.drain.Migrate" // MigrateFrom → Migrated
	// MethodReleasePorts ends the effect of MigrateProcess.HoldPorts: ReleasePorts → nothing.
	MethodReleasePorts = "ssi.drain.ReleasePorts"
)

// ReleasePorts names the node that holds the ports.
type ReleasePorts struct {
	Node id.Node `json:"node"`
}

// SurveyParams asks what would end with a node.
type SurveyParams struct {
	Node   id.Node `json:"node"`
	Caller id.PID  `json:"caller,omitempty"` // is omitted, with its ancestors and the readers of its output

	Separate bool `json:"separate,omitempty"` // do not join jobs that may use each other at 127.0.0.1
	Drained  bool `json:"drained,omitempty"`  // the node has been drained; wait until it knows that
}

// MaxJobSize is the maximum number of processes of a job that can migrate or be saved.
const MaxJobSize = 1024

// Survey lists what would end with a node, other than its services.
type Survey struct {
	Jobs    []Job    `json:"jobs,omitempty"`
	Objects []string `json:"objects,omitempty"` // IPC objects, and what the node serves to migrated processes

	SysV []SysVObject `json:"sysv,omitempty"` // those of Objects that MethodFetchSysV may be able to move
	Shm  []string     `json:"shm,omitempty"`  // likewise, the names for MethodMoveShm

	SharedTmp bool `json:"shared_tmp,omitempty"` // the node has the cluster's /tmp
}

// Job is a set of processes on one node that are related, or that share pipes, sockets or memory.
type Job struct {
	Kind JobKind `json:"kind"`
	PID  id.PID  `json:"pid"` // of its first process without a parent in the job
	Name string  `json:"name"`
	UID  uint32  `json:"uid"`

	// Origin is the home node of that process, or of the adopted process that has started it. It may be 0; see Home.
	Origin id.Node `json:"origin,omitempty"`
	// OtherHomes lists the nodes, other than Home, on which parts of a JobFree began.
	OtherHomes []id.Node `json:"other_homes,omitempty"`

	PIDs   []id.PID           `json:"pids,omitempty"`   // the members that run on the node
	Away   map[id.PID]id.Node `json:"away,omitempty"`   // those that have only a surrogate there
	Server bool               `json:"server,omitempty"` // it listens at a loopback or wildcard address

	Callers  []id.PID `json:"callers,omitempty"`   // of JobMixed: the members with a caller and no parent in it
	TempFile string   `json:"temp_file,omitempty"` // a node-local temporary file that it may need

	Addresses []netip.Addr `json:"addresses,omitempty"` // those of the node's services on which it has sockets
}

// Home returns the node to which an undrain returns the job.
func (j Job) Home() id.Node { return cmp.Or(j.Origin, j.PID.Home()) }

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
	Addresses []netip.Addr `json:"addresses,omitempty"` // see Job; their services follow the processes
}

const (
	// MethodRound starts, changes or returns the rolling reboot: RoundParams → Round; root.
	MethodRound = "ssi.drain.Round"
	// KeyRound is the registry key of the current or last Round.
	KeyRound = "/sys/reboot"
)

// The actions of RoundParams. Without one, the round is only returned.
const (
	RoundStart  = "start"
	RoundResume = "resume"
	RoundCancel = "cancel"
)

// RoundParams is a request concerning the rolling reboot.
type RoundParams struct {
	Action string    `json:"action,omitempty"`
	Nodes  []id.Node `json:"nodes,omitempty"`  // for RoundStart, in order
	Force  bool      `json:"force,omitempty"`  // go on even if work or the quorum would be lost
	Caller id.PID    `json:"caller,omitempty"` // see SurveyParams

	Firmware bool `json:"firmware,omitempty"` // do not use kexec
}

// Round is the state of a rolling reboot. The leader carries it out, so it survives the reboot of any node.
type Round struct {
	Nodes     []id.Node  `json:"nodes"`
	Done      int        `json:"done"`                // how many of them are finished
	Phase     RoundPhase `json:"phase,omitempty"`     // of the next one
	Stopped   string     `json:"stopped,omitempty"`   // why it waits for RoundResume or RoundCancel
	Cancelled bool       `json:"cancelled,omitempty"` // Nodes then has only the finished ones
	Force     bool       `json:"force,omitempty"`
	Firmware  bool       `json:"firmware,omitempty"`
	Caller    id.PID     `json:"caller,omitempty"`
	Ended     time.Time  `json:"ended,omitzero"` // when its last node was finished

	Log     []string `json:"log,omitempty"`     // the latest sentences about its progress
	Omitted int      `json:"omitted,omitempty"` // the number of earlier ones

	Before RoundBaseline `json:"before"`
}

// RoundProgress is what the health model needs of a Round that is not finished.
type RoundProgress struct {
	Node    id.Node `json:"node"` // the current one
	Done    int     `json:"done"`
	Total   int     `json:"total"`
	Drains  bool    `json:"drains,omitempty"` // it may have drained or rebooted the node
	Stopped bool    `json:"stopped,omitempty"`
}

// RoundBaseline is what was true before the next node of a Round was drained.
type RoundBaseline struct {
	Life     id.Incarnation `json:"life,string"`
	Drained  bool           `json:"drained,omitempty"`
	Voters   int            `json:"voters"`
	Problems []string       `json:"problems,omitempty"` // the names of the node's subsystems that had one
}

// RoundPhase is a step in the reboot of one node.
type RoundPhase string

// The phases, in order.
const (
	PhaseCheck  RoundPhase = ""
	PhaseDrain  RoundPhase = "drain"
	PhaseReboot RoundPhase = "reboot"
	PhaseRefill RoundPhase = "refill"
)

// Finished reports whether no node is left.
func (r *Round) Finished() bool { return r.Done >= len(r.Nodes) }

// Progress returns nil if the round is finished.
func (r *Round) Progress() *RoundProgress {
	if r.Finished() {
		return nil
	}
	return &RoundProgress{Node: r.Nodes[r.Done], Done: r.Done, Total: len(r.Nodes), Drains: r.Phase != PhaseCheck,
		Stopped: r.Stopped != ""}
}

// Active reports whether the leader is working on the round.
func (r *Round) Active() bool { return !r.Finished() && r.Stopped == "" }

// UnfinishedMigration is in Survey.Objects while a process may be arriving, which Survey.Jobs does not list yet.
const UnfinishedMigration = "an unfinished migration"

// These are in Survey.Objects if a job would lose its clients when the node's services leave.
const (
	ForwardedServiceSockets = "sockets of migrated processes on the address of a service; migrate them back"
	MutedServiceAddress     = "a service address that has not followed its job; use `ssi service move`"
)
