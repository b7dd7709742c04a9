package pid1

import (
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/internal/whole"
)

// The steps against a hung daemon, by the number of checks that found no heartbeat. PID 1 counts checks and not
// time, so that a pause of the whole machine is not a hang.
const (
	missesToReport = 2
	missesToAbort  = 5 // SIGABRT makes the Go runtime print all stacks and exit
	missesToKill   = 6
)

// spinTime is the CPU time between two checks above which a runnable daemon is not starved.
const spinTime = keeper.HeartbeatInterval / 4

// activity is what the kernel reports about a process.
type activity struct {
	states string // the state of each thread; see proc_pid_stat(5)
	cpu    time.Duration
}

// progress tracks the heartbeats of one process.
type progress struct {
	beats  uint64
	misses int
	cpu    time.Duration // at the previous check that found no heartbeat
}

// check takes the number of heartbeats so far. It counts a miss unless the daemon is waiting for a disk or a CPU,
// which a restart would not cure. A daemon that has never sent a heartbeat is an older version.
func (p *progress) check(beats uint64, sample func() activity) {
	if p.misses >= missesToAbort {
		p.misses++
		return
	}
	if beats == 0 || beats != p.beats {
		p.beats, p.misses = beats, 0
		return
	}
	a := sample()
	starved := strings.Contains(a.states, "R") && a.cpu-p.cpu < spinTime
	if strings.Contains(a.states, "T") || !starved && !strings.Contains(a.states, "D") {
		p.misses++
	}
	p.cpu = a.cpu
}

// activityOf reads status files and not stat files, which wait for a lock while the process executes a program.
func activityOf(pid int) (a activity) {
	threads, _ := proc.Numbers("/proc/" + strconv.Itoa(pid) + "/task") // none after an exit
	for _, tid := range threads {
		status, _ := proc.File(tid, "status")
		if state := proc.Field(status, "State"); len(state) > 0 {
			a.states += string(state[0])
		}
	}
	const schedClock = 2 // CPUCLOCK_SCHED; see clock_getcpuclockid(3)
	var used unix.Timespec
	_ = unix.ClockGettime(int32(^pid<<3|schedClock), &used)
	a.cpu = time.Duration(used.Nano())
	return a
}

// checkHangs restarts the daemons that have stopped sending heartbeats, if a check is due.
func (d *initd) checkHangs(now time.Time) {
	if now.Before(d.hangCheck) {
		return
	}
	d.hangCheck = now.Add(keeper.HeartbeatInterval)
	_ = sys.LockMemory() // the checks must continue under memory pressure; a container may refuse
	var hung []string
	for _, r := range d.roles {
		if r.pid == 0 || r.link == nil {
			continue
		}
		r.progress.check(r.link.beats.Load(), func() activity { return activityOf(r.pid) })
		if r.progress.misses >= missesToReport {
			hung = append(hung, r.name)
		}
		switch r.progress.misses {
		case missesToAbort:
			d.log.Error("a daemon is not responding; restarting it", "op", r.name, "pid", r.pid,
				"stacks", keeper.StacksDir+r.name)
			r.signal(unix.SIGABRT)
			r.signal(unix.SIGCONT)
		case missesToKill: // a thread may be waiting for a file system that needs the daemon's successor
			r.abandon(unix.WaitStatus(unix.SIGKILL))
		}
	}
	slices.Sort(hung)
	d.publishHung(strings.Join(hung, ", "))
}

// publishHung updates the list that `ssi status` shows.
func (d *initd) publishHung(list string) {
	if d.hung != nil && *d.hung == list {
		return
	}
	if whole.Write(filepath.Join(d.o.RunDir, keeper.HungFile), 0o644, []byte(list)) == nil { // else the next check
		d.hung = &list
	}
}
