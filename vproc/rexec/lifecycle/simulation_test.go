package lifecycle_test

import (
	"flag"
	"fmt"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/simnet"
	"ssi/vproc/rexec/lifecycle"
)

var seedFlag = flag.Uint64("seed", 0, "replay this seed of TestSimulation")

// The nodes. The home node is always in the majority.
const (
	homeNode = iota
	hostNode
	leaderNode
)

const (
	seeds     = 500
	jobs      = 12
	faultTime = time.Minute
	healTime  = 2 * time.Minute
	step      = 250 * time.Millisecond // between heartbeats, and between a caller's attempts
	leaseTime = 3 * time.Second
	deathTime = 5 * time.Second // of silence, after which the leader declares the host dead
	killed    = unix.WaitStatus(unix.SIGKILL)
)

// A job is a caller and what the checker knows about its command.
type job struct {
	token       lifecycle.Token
	pid         int32
	incarnation int // of the host, when the caller started
	process     *process

	opened bool        // the host has acknowledged the request
	placed bool        // the host has reported the start
	killed bool        // the caller was killed, but its parent may not know yet
	signal unix.Signal // what the home node then sends
	waited bool        // wait(2) has returned
}

// simulation models the home node and the leader. simulation_host_test.go has the host.
type simulation struct {
	*simnet.Sim
	defect    string // a rule that the drivers break
	host      host
	jobs      []*job
	outcomes  map[string]int
	violation string

	incarnation int // of the host, according to the leader
	heard       time.Duration
}

func (s *simulation) violate(format string, args ...any) {
	if s.violation == "" {
		s.violation = fmt.Sprintf("at %v: ", s.Now()) + fmt.Sprintf(format, args...)
	}
}

func (s *simulation) upTo(d time.Duration) time.Duration {
	return time.Duration(s.Rand().Int64N(int64(d)))
}

func (s *simulation) oneIn(n int) bool { return s.Rand().IntN(n) == 0 }

// repeat calls f at intervals until it returns false.
func (s *simulation) repeat(interval time.Duration, f func() bool) {
	if f() {
		s.After(interval, func() { s.repeat(interval, f) })
	}
}

// heartbeat renews the host's lease, or declares the host dead.
func (s *simulation) heartbeat() bool {
	if s.Now()-s.heard > deathTime {
		s.incarnation, s.heard = s.incarnation+1, s.Now()
	}
	if until, node := s.host.now()+leaseTime, s.host.node; node != nil {
		s.Send(hostNode, leaderNode, func() {
			incarnation := s.incarnation
			s.heard = s.Now()
			s.Send(leaderNode, hostNode, func() { s.host.grant(node, incarnation, until) })
		})
	}
	return true
}

// newJob starts a caller. It reuses the lowest free PID, so that old exit reports can match.
func (s *simulation) newJob() {
	j := &job{token: lifecycle.Token{byte(len(s.jobs) + 1)}, pid: int32(len(s.jobs) + 1), incarnation: s.incarnation}
	last := map[int32]*job{}
	for _, old := range s.jobs {
		last[old.pid] = old
	}
	for pid, old := range last {
		// Without the status in the pidfd, a late report cannot be told from that of a process that was just reaped.
		if s.host.hasStatus && old.waited && old.process != nil && old.process.released {
			j.pid = min(j.pid, pid)
		}
	}
	s.jobs = append(s.jobs, j)
	s.repeat(step, func() bool { s.call(j); return !j.waited })
	if s.oneIn(4) {
		s.After(s.upTo(5*time.Second), func() {
			j.killed = true
			s.After(time.Second, func() { j.signal = unix.SIGKILL })
		})
	}
}

// call makes one attempt to learn the state of a command.
func (s *simulation) call(j *job) {
	sig, resume := j.signal, j.opened
	answer := func(a lifecycle.Answer) {
		if a.ReleasesParent() || s.defect == "does not wait for the kill" {
			s.wait(j, "killed")
		}
	}
	switch {
	case j.waited:
	case j.incarnation != s.incarnation:
		s.wait(j, "host declared dead")
	case j.killed && !j.placed && s.defect != "does not revoke":
		s.toHost(j, func() {
			a := s.host.revoke(j)
			s.Send(hostNode, homeNode, func() { answer(a) })
		})
	case j.killed:
		s.toHost(j, func() {
			a := s.host.signal(j.process, sig)
			s.Send(hostNode, homeNode, func() { answer(a) })
		})
		answer(lifecycle.Unanswered)
	default:
		s.toHost(j, func() { s.host.enqueue(j, resume) })
	}
}

// toHost sends a message over a connection to the host's current node daemon.
func (s *simulation) toHost(j *job, arrive func()) {
	node := s.host.node
	s.Send(homeNode, hostNode, func() {
		if node != nil && node == s.host.node && j.incarnation == s.host.incarnation {
			arrive()
		}
	})
}

// receive handles the host's reply to a request.
func (s *simulation) receive(j *job, c command, found bool) {
	switch {
	case j.waited || j.killed:
	case !found && j.incarnation == s.incarnation:
		s.violate("job %d was lost although no node died", j.token[0])
	case c.statusLost && s.host.hasStatus:
		s.violate("job %d lost its status", j.token[0])
	case c.statusLost:
		s.wait(j, "status lost")
	case c.exited && c.status != j.process.status:
		s.violate("job %d got a wrong status", j.token[0])
	case c.exited:
		s.wait(j, "exited")
	case found:
		j.opened, j.placed = true, j.placed || c.process != nil
	}
}

// wait reports the caller's end to its parent.
func (s *simulation) wait(j *job, outcome string) {
	if !j.waited {
		j.waited = true
		s.outcomes[outcome]++
		s.toHost(j, func() { s.host.callerGone(j) })
	}
}

func (s *simulation) injectFault() {
	switch length := s.upTo(20 * time.Second); s.Rand().IntN(3) {
	case 0:
		from, to := hostNode, s.Rand().IntN(3)
		if s.oneIn(2) {
			from, to = to, from
		}
		s.Cut(from, to)
		s.After(length, func() { s.Join(from, to) })
	case 1:
		s.host.crashRexecd(length)
	case 2:
		s.host.crashNode(length)
	}
}

// check runs after every event, and reports whether the simulation is over.
func (s *simulation) check() bool {
	waiting := false
	for _, j := range s.jobs {
		waiting = waiting || !j.waited
		if j.waited && j.process != nil && !j.process.exited && !s.host.frozen {
			s.violate("job %d runs after wait: %+v; node daemon: %v; rexecd runs: %v", j.token[0], *j, s.host.node, s.host.rexecd != nil)
		}
	}
	return s.violation != "" || !waiting && s.Now() > faultTime+s.Conditions.SpikeMax
}

// simulate returns the first violation, or "".
func simulate(seed uint64, defect string, outcomes map[string]int) string {
	s := &simulation{Sim: simnet.New(seed), defect: defect, outcomes: outcomes}
	s.Conditions = simnet.Conditions{Loss: 0.1, Duplicate: 0.05, MaxDelay: step / 2, Spike: 0.1, SpikeMax: 20 * time.Second}
	s.host.boot(s)
	s.repeat(step, s.heartbeat)
	for range jobs {
		s.After(s.upTo(faultTime), s.newJob)
		s.After(s.upTo(faultTime), s.injectFault)
	}
	if !s.Run(faultTime+healTime, s.check) {
		s.violate("a caller waits forever")
	}
	return s.violation
}

func TestSimulation(t *testing.T) {
	first, last, outcomes := uint64(1), uint64(seeds), map[string]int{}
	if *seedFlag != 0 {
		first, last = *seedFlag, *seedFlag
	}
	for seed := first; seed <= last; seed++ {
		if violation := simulate(seed, "", outcomes); violation != "" {
			t.Fatalf("-seed %d: %s", seed, violation)
		}
	}
	if t.Log(outcomes); *seedFlag == 0 && len(outcomes) != 4 {
		t.Error("some outcomes never occurred")
	}
}

// TestSimulationFindsDefects shows that each rule is needed, and that the checks can fail.
func TestSimulationFindsDefects(t *testing.T) {
	for defect, want := range map[string]string{
		"does not store the history":   "started twice",
		"starts disconnected requests": "runs after wait",
		"completes a canceled start":   "runs after wait",
		"does not freeze":              "runs after wait",
		"does not expect a renewal":    "runs after wait",
		"thaws after being dead":       "runs after wait",
		"does not wait for the kill":   "runs after wait",
		"does not revoke":              "runs after wait",
		"does not sweep":               "waits forever",
		"trusts any report":            "wrong status",
	} {
		t.Run(defect, func(t *testing.T) {
			for seed := range uint64(seeds) {
				if strings.Contains(simulate(seed, defect, map[string]int{}), want) {
					return
				}
			}
			t.Errorf("no seed reports %q", want)
		})
	}
}
