package api

import (
	"syscall"

	"ssi/internal/id"
)

// Methods of the process space. Everybody may call all of them; what a call may
// do is decided by the kernel of the node that owns the process, with the
// credentials of the caller.
const (
	ProcessList    = "ssi.process.List"    // ListProcesses, streams ProcessBatch
	ProcessSignal  = "ssi.process.Signal"  // SignalProcesses → ProcessResults
	ProcessRenice  = "ssi.process.Renice"  // ReniceProcesses → ProcessResults
	ProcessMigrate = "ssi.process.Migrate" // MigrateProcess → Migrated; its owner or root
	ProcessWhere   = "ssi.process.Where"   // WhereProcess → ProcessPlace
	ProcessShell   = "ssi.process.Shell"   // nothing → nothing; the caller is bash-ll
	ProcessLoads   = "ssi.process.Loads"   // ListLoads → Loads

	ProcessCheckpoint = "ssi.process.Checkpoint" // CheckpointJob → upgrade to package checkpoint; its owner or root
	ProcessRestart    = "ssi.process.Restart"    // RestartJob → likewise
)

// CheckpointJob asks for the image of a process on this node and its descendants.
type CheckpointJob struct {
	PID  id.PID `json:"pid"`
	Kill bool   `json:"kill,omitempty"` // end them once the caller has stored the image
	// These identify the file that the image will replace, if any. The job must not use it.
	ReplacedDevice uint64 `json:"replaced_device,omitempty"`
	ReplacedInode  uint64 `json:"replaced_inode,omitempty"`
}

// RestartJob asks to restart an image on this node.
type RestartJob struct {
	// Trusted means that only root can write the file. The image may then be that of a single process, which is not
	// sealed, and the job gets its files without a check of its access. It is ignored unless the caller is root.
	Trusted bool `json:"trusted,omitempty"`
}

const (
	// MaxPIDs is how many PIDs one call may name.
	MaxPIDs = 4096
	// MaxArgs is how many bytes of a command line are shown; a longer one is cut.
	MaxArgs = 4096
	// DefaultNodeTimeout is how long a call waits for one node, in milliseconds.
	DefaultNodeTimeout = 2000
	// MaxNodeTimeout is how long it can be made to wait.
	MaxNodeTimeout = 60000
)

// ListProcesses asks for the processes of the cluster. The zero value asks for
// all of them.
type ListProcesses struct {
	Node  id.Node `json:"node,omitempty"`  // only this node; 0 is every node that is UP
	Local bool    `json:"local,omitempty"` // only the caller's own node, whatever its number
	// only these; at most MaxPIDs; node-local ones (Home 0) match on every node asked
	PIDs  []id.PID `json:"pids,omitempty"`
	Login bool     `json:"login,omitempty"` // fill LoginUID, which costs one more file for each process
	// milliseconds to wait for each node; 0 is DefaultNodeTimeout, more than MaxNodeTimeout is that
	Timeout int `json:"timeout,omitempty"`
}

// ProcessBatch is one reply of ProcessList. Each node sends any number of
// batches, in the order of its PIDs; the batches of different nodes mix. The
// last one of a node has Load or Error set.
type ProcessBatch struct {
	Node      id.Node   `json:"node"`
	Processes []Process `json:"processes,omitempty"`
	Load      *Load     `json:"load,omitempty"`
	// why the list of this node is missing or not complete; one line, names the node
	Error string `json:"error,omitempty"`
}

// Process is one process (thread group) as its node's kernel tells it in proc(5).
// Zero fields are omitted in JSON. The environment is never part of it.
type Process struct {
	Node id.Node `json:"node"`           // where it runs
	PID  id.PID  `json:"pid"`            //
	PPID id.PID  `json:"ppid,omitempty"` //
	PGID id.PID  `json:"pgid,omitempty"` //
	SID  id.PID  `json:"sid,omitempty"`  //
	// controlling terminal as "pts/0" or "tty1"; empty if there is none
	TTY        string  `json:"tty,omitempty"`
	TTYNr      uint32  `json:"tty_nr,omitempty"`      // device number of the terminal, as in /proc/PID/stat
	TPGID      id.PID  `json:"tpgid,omitempty"`       // foreground process group of the terminal; -1 is none
	State      string  `json:"state"`                 // one letter: R S D T t Z X I
	Flags      uint32  `json:"flags,omitempty"`       // PF_* of include/linux/sched.h
	UID        uint32  `json:"uid"`                   // real user
	EUID       uint32  `json:"euid"`                  // effective user
	GID        uint32  `json:"gid"`                   // real group
	EGID       uint32  `json:"egid"`                  // effective group
	LoginUID   *uint32 `json:"login_uid,omitempty"`   // who logged in; nil if unset, not audited or not asked for
	Nice       int32   `json:"nice,omitempty"`        // -20 to 19
	Priority   int32   `json:"priority,omitempty"`    // as the kernel tells it
	RTPriority int32   `json:"rt_priority,omitempty"` // 1 to 99 for real-time policies
	Policy     int32   `json:"policy,omitempty"`      // SCHED_* of sched(7)
	Threads    int32   `json:"threads,omitempty"`     //
	CPU        int32   `json:"cpu,omitempty"`         // the CPU it last ran on
	MinFaults  uint64  `json:"min_faults,omitempty"`  //
	MajFaults  uint64  `json:"maj_faults,omitempty"`  //
	UserTime   int64   `json:"utime_ms,omitempty"`    // CPU time in user mode, milliseconds
	SystemTime int64   `json:"stime_ms,omitempty"`    // CPU time in the kernel, milliseconds
	// start, milliseconds since 1970 by the clock of its node, up to a second early: the kernel tells its boot in
	// seconds
	Start int64 `json:"start_ms"`
	// start, ticks since its node's boot: with Node and PID it names one process for ever
	StartTicks uint64 `json:"start_ticks,omitempty"`
	Age        int64  `json:"age_ms"`           // time since the start, milliseconds, measured on its node
	VSize      uint64 `json:"vsize,omitempty"`  // bytes of address space
	RSS        uint64 `json:"rss,omitempty"`    // bytes in memory
	Locked     uint64 `json:"locked,omitempty"` // bytes locked in memory
	Comm       string `json:"comm"`             // name of the program, at most 64 bytes
	// command line, at most MaxArgs bytes in all; empty for kernel threads and zombies
	Args   []string `json:"args,omitempty"`
	Kernel bool     `json:"kernel,omitempty"` // a kernel thread
}

// ProcessTarget is one process, or a process group, of a node.
type ProcessTarget struct {
	// 0: the home of the PID, and the caller's node for node-local PIDs
	Node id.Node `json:"node,omitempty"`
	PID  id.PID  `json:"pid"` // negative: the process group -PID; 0 and -1 are refused
	// not 0: only if the process started then (Process.StartTicks), else ESRCH
	StartTicks uint64 `json:"start_ticks,omitempty"`
	// act on the surrogate if the process has left the node; release e6d5524d ignores this
	Surrogate bool `json:"surrogate,omitempty"`
}

// SignalProcesses sends a signal in the name of the caller.
type SignalProcesses struct {
	Targets []ProcessTarget `json:"targets"` // 1 to MaxPIDs
	Signal  int             `json:"signal"`  // 0 to 64; 0 only checks
	Timeout int             `json:"timeout,omitempty"`
}

// ReniceProcesses sets the nice value of processes in the name of the caller.
type ReniceProcesses struct {
	Targets []ProcessTarget `json:"targets"` // 1 to MaxPIDs
	Nice    int             `json:"nice"`    // -20 to 19; beyond is taken as the limit, as setpriority(2) does
	Timeout int             `json:"timeout,omitempty"`
}

// ProcessResults is the outcome for each target, in the order of the request.
type ProcessResults struct {
	Results []ProcessResult `json:"results"`
}

// ProcessResult is the outcome for one target. Errno 0 and no Error is success.
type ProcessResult struct {
	Node  id.Node       `json:"node,omitempty"`
	PID   id.PID        `json:"pid"`
	Errno syscall.Errno `json:"errno,omitempty"` // what the kernel of the node answered
	Error string        `json:"error,omitempty"` // why the node could not be asked; one line
}

// MigrateProcess asks the node that runs a process to move it.
type MigrateProcess struct {
	With   []id.PID `json:"with,omitempty"` // others of its node that go together with it, or not at all
	PID    id.PID   `json:"pid"`
	To     id.Node  `json:"to"`
	Group  bool     `json:"group,omitempty"`   // they are all that their node has of a process group
	Job    bool     `json:"job,omitempty"`     // with their descendants, they are a job that the target adopts
	DryRun bool     `json:"dry_run,omitempty"` // both nodes look at it, and it stays
	Memory string   `json:"memory,omitempty"`  // MemoryFull, MemoryPre or MemoryPost; "": by its size and the link
	Wait   bool     `json:"wait,omitempty"`    // wait for the end of a network outage

	// HoldPorts makes clients wait at the ports of a job's listeners, until MethodReleasePorts. It requires root.
	HoldPorts bool `json:"hold_ports,omitempty"`
	// AsIfUp makes the dry run of a job ignore that the target is drained.
	AsIfUp bool `json:"as_if_up,omitempty"`
}

// When the memory of a process that moves is sent.
const (
	MemoryFull = "full"     // while it stands still
	MemoryPre  = "pre"      // most of it before that
	MemoryPost = "post"     // most of it afterwards
	MemoryBoth = "pre+post" // before, and afterwards what has changed
)

// Migrated answers a MigrateProcess: with one move, or, if that has With, with all and nothing else.
type Migrated struct {
	Migration
	With     []Migration `json:"with,omitempty"`
	Stranded string      `json:"stranded,omitempty"` // why MigrateFrom.Addresses have not followed
}

// Migration is a move that was made, or could be.
type Migration struct {
	PID     id.PID  `json:"pid"`
	From    id.Node `json:"from"`
	To      id.Node `json:"to"`
	Threads int     `json:"threads"`
	Bytes   int64   `json:"bytes"`                 // of memory and of files that go along, at most
	Frozen  int64   `json:"frozen_us"`             // microseconds for which it stood still, the last time
	Ahead   int64   `json:"bytes_ahead,omitempty"` // of Bytes: sent while it ran
	Later   int64   `json:"bytes_later,omitempty"` // of Bytes: pulled when it ran again
	Memory  string  `json:"memory,omitempty"`      // how that was sent
}

// WhereProcess asks which node runs a process.
type WhereProcess struct {
	// Retry makes the error for an unreachable member a Timeout, which distinguishes it from a node that is down.
	Retry bool `json:"retry,omitempty"`

	PID     id.PID  `json:"pid"`
	Node    id.Node `json:"node,omitempty"` // for node-local PIDs: the node meant; 0 is the caller's
	Timeout int     `json:"timeout,omitempty"`
}

// ProcessPlace is where a process is. A process that does not exist is an
// errno.NotFound error instead.
type ProcessPlace struct {
	PID  id.PID  `json:"pid"`
	Node id.Node `json:"node"` // runs it
	Home id.Node `json:"home"` // allocated the PID; 0 for a node-local one
}

// ListLoads asks for the loads of nodes.
type ListLoads struct {
	Node    id.Node `json:"node,omitempty"`  // 0 is every node that is UP
	Local   bool    `json:"local,omitempty"` // only the caller's own node, whatever its number
	Timeout int     `json:"timeout,omitempty"`
	Pick    bool    `json:"pick,omitempty"` // the caller is about to start something on Loads.Best
}

// Loads is the loads in the order of the node numbers.
type Loads struct {
	Loads []Load `json:"loads"`
}

// Load is how busy a node is. If Error is set, only Node is valid besides.
type Load struct {
	Node id.Node `json:"node"`
	// 100 × max(Average[0], Recent) / CPUs: 100 means that every CPU is busy; the least is the best
	Value   int        `json:"value"`
	CPUs    int        `json:"cpus"`    // usable ones
	Average [3]float64 `json:"average"` // runnable and uninterruptible tasks over 1, 5 and 15 minutes
	Recent  float64    `json:"recent"`  // runnable tasks over the last 5 seconds: what just began
	Tasks   int        `json:"tasks"`   // threads of all processes
	// milliseconds of CPU time that passed since boot, all CPUs: two of them make a percentage
	CPUTotal     uint64 `json:"cpu_total_ms"`
	CPUIdle      uint64 `json:"cpu_idle_ms"`   // milliseconds of it idle or waiting for a disk
	MemTotal     uint64 `json:"mem_total"`     // bytes
	MemAvailable uint64 `json:"mem_available"` // bytes that programs could still get without swapping
	SwapTotal    uint64 `json:"swap_total,omitempty"`
	SwapFree     uint64 `json:"swap_free,omitempty"`
	Uptime       int64  `json:"uptime_ms"` // milliseconds since the boot of the node's kernel

	// These only from ProcessLoads.
	Running     int   `json:"running"`             // runnable tasks at this moment
	Speed       int   `json:"speed_mhz,omitempty"` // of a CPU
	CPUPressure int   `json:"cpu_pressure"`        // percent of the last 10 s in which a task waited for a CPU
	MemPressure int   `json:"mem_pressure"`        // and for memory
	Levelling   *bool `json:"levelling,omitempty"` // whether it is on; nil: the node's version has none
	Offers      int   `json:"offers,omitempty"`    // processes that it would give away

	// only with ListLoads.Pick: how often the node was the best for others lately, which Value does not show yet
	Begun int    `json:"begun,omitempty"`
	Error string `json:"error,omitempty"`
}

// Best is the UP node with the least load, what is about to begin there included, ties
// going to the lower number, and false if no node answered.
func (l Loads) Best() (id.Node, bool) {
	best := -1
	for i, v := range l.Loads {
		if v.Error != "" {
			continue
		}
		if best < 0 || v.soon() < l.Loads[best].soon() ||
			v.soon() == l.Loads[best].soon() && v.Node < l.Loads[best].Node {
			best = i
		}
	}
	if best < 0 {
		return 0, false
	}
	return l.Loads[best].Node, true
}

// soon is Value once all that is about to begin runs.
func (l *Load) soon() int { return l.Value + 100*l.Begun/max(l.CPUs, 1) }
