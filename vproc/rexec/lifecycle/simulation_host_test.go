package lifecycle_test

import (
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/simnet"
	"ssi/vproc/rexec/lifecycle"
)

// host models the kernel, PID 1 and the two daemons of the node that runs the commands.
type host struct {
	*simulation
	clock     simnet.Clock
	hasStatus bool // the kernel keeps exit statuses in pidfds
	frozen    bool

	// These survive both daemons.
	incarnation int
	history     []byte
	journals    []*command
	backlog     []func() // connections that rexecd has not accepted

	node    *nodeDaemon   // nil while it is down
	rexecd  *rexecd       // nil while it is down
	started time.Duration // when rexecd last started
}

type nodeDaemon struct{ leaseEnd time.Duration }

type rexecd struct {
	sessions  *lifecycle.Sessions[*command]
	processes lifecycle.Processes[*process]
	lease     lifecycle.Lease
}

// command is a journal, or a stored request if process is nil.
type command struct {
	job                *job
	process            *process
	exited, statusLost bool
	status             unix.WaitStatus
}

type process struct {
	host     *host
	command  *command
	exited   bool
	status   unix.WaitStatus
	released bool // rexecd has seen the exit, so the PID may be used again
}

func (p *process) Observe() lifecycle.Observation {
	if !p.exited || !p.host.hasStatus || p.host.defect == "trusts any report" {
		return lifecycle.Observation{Reaped: p.exited}
	}
	return lifecycle.Observation{Reaped: true, HasStatus: true, Status: p.status}
}

func (p *process) ended(status unix.WaitStatus, lost bool) {
	p.released, p.command.exited, p.command.status, p.command.statusLost = true, true, status, lost
}

func (h *host) boot(s *simulation) {
	*h = host{simulation: s, hasStatus: !s.oneIn(3), node: &nodeDaemon{},
		clock: simnet.Clock{Offset: time.Hour, Rate: 0.99 + s.Rand().Float64()/50}}
	h.startRexecd()
}

func (h *host) now() time.Duration { return h.clock.At(h.Now()) }

// crashNode and crashRexecd leave both daemons down for less than the margin between leaseTime and deathTime.
func (h *host) crashNode(length time.Duration) {
	if h.node != nil && h.rexecd != nil {
		h.node = nil
		h.After(length, func() { h.node = &nodeDaemon{} })
	}
}

func (h *host) crashRexecd(length time.Duration) {
	if h.rexecd == nil {
		return
	}
	if h.node == nil || h.node.leaseEnd == 0 {
		if h.Now()-h.started < deathTime {
			return
		}
		length = min(length, step)
	}
	h.rexecd = nil
	h.After(length, h.startRexecd)
}

// grant handles a lease from the leader.
func (h *host) grant(node *nodeDaemon, incarnation int, until time.Duration) {
	if node != h.node || incarnation < h.incarnation || until <= h.now() {
		return
	}
	if incarnation > h.incarnation { // rejoining ends all connections
		h.incarnation, h.node = incarnation, &nodeDaemon{}
		for _, j := range h.jobs {
			if h.defect != "thaws after being dead" {
				if j.process != nil {
					h.exit(j.process, killed)
				}
				h.callerGone(j)
			}
		}
	}
	node = h.node
	node.leaseEnd, h.frozen = max(node.leaseEnd, until), false
	h.At(h.clock.When(until), func() { h.frozen = h.frozen || node == h.node && h.now() >= node.leaseEnd })
	h.renew()
}

// renew passes the node daemon's lease to rexecd.
func (h *host) renew() {
	if d := h.rexecd; d != nil {
		if h.node != nil && d.lease.Renew(h.now(), h.node.leaseEnd) {
			h.frozen = false
			d.lease.Thawed()
		}
		h.At(h.clock.When(d.lease.Deadline()), h.enforce)
	}
}

func (h *host) enforce() {
	if h.rexecd != nil && h.rexecd.lease.Check(h.now()) && h.defect != "does not freeze" {
		h.frozen = true
	}
}

func (h *host) startRexecd() {
	d := &rexecd{sessions: lifecycle.NewSessions[*command](h.history)}
	h.rexecd, h.started = d, h.Now()
	for _, c := range h.journals {
		if c.process == nil {
			continue
		}
		d.sessions.Restore(c.job.token, c)
		if h.spend(c); !c.exited {
			h.attach(c)
		}
	}
	if d.sessions.Len() > 0 && h.defect != "does not expect a renewal" {
		d.lease.Expect(h.now() + time.Second)
	}
	h.renew()
	h.accept()
	h.repeat(lifecycle.SweepInterval, func() bool {
		if d == h.rexecd && h.node != nil && !d.lease.Frozen() && h.defect != "does not sweep" {
			for _, e := range d.processes.Sweep() {
				e.Process.ended(e.Status, !e.HasStatus)
			}
		}
		return d == h.rexecd
	})
}

// enqueue passes a request from the node daemon to rexecd.
func (h *host) enqueue(j *job, resume bool) {
	if node := h.node; h.now() < node.leaseEnd {
		h.backlog = append(h.backlog, func() { h.open(j, resume, node != h.node) })
		h.accept()
	}
}

func (h *host) accept() {
	for h.rexecd != nil && len(h.backlog) > 0 {
		h.backlog[0]()
		h.backlog = h.backlog[1:]
	}
}

func (h *host) open(j *job, resume, disconnected bool) {
	d, c := h.rexecd, &command{job: j}
	stored := slices.IndexFunc(h.journals, func(c *command) bool { return c.job == j })
	if stored >= 0 {
		c = h.journals[stored]
	}
	if (!resume || stored >= 0) &&
		d.sessions.Admit(j.token, c, disconnected && h.defect != "starts disconnected requests") == lifecycle.Start {
		if stored < 0 {
			h.journals = append(h.journals, c)
		}
		h.later(c, h.spawn)
	}
	if state, found := *c, d.sessions.Lookup(j.token) != nil; !disconnected {
		h.Send(hostNode, homeNode, func() { h.receive(j, state, found) })
	}
}

// later takes the next step of a start, unless rexecd crashes first.
func (h *host) later(c *command, next func(*command)) {
	d := h.rexecd
	h.After(h.upTo(step<<h.Rand().IntN(6)), func() {
		if d == h.rexecd {
			next(c)
		}
	})
}

func (h *host) spawn(c *command) {
	if h.rexecd.sessions.Lookup(c.job.token) != c && h.defect != "completes a canceled start" {
		return
	}
	if c.job.process != nil {
		h.violate("job %d started twice", c.job.token[0])
	}
	p := &process{host: h, command: c}
	c.process, c.job.process = p, p
	h.rexecd.processes.Forget(c.job.pid)
	h.After(h.upTo(step<<h.Rand().IntN(7)), func() {
		h.repeat(step, func() bool {
			if !h.frozen {
				h.exit(p, unix.WaitStatus(c.job.token[0])<<8)
			}
			return !p.exited
		})
	})
	h.later(c, func(c *command) { h.spend(c); h.attach(c) })
}

func (h *host) spend(c *command) {
	if r, changed := h.rexecd.sessions.Spend(c.job.token); changed && h.defect != "does not store the history" {
		h.history = write(h.history, r)
	}
}

func (h *host) attach(c *command) {
	if e, ended := h.rexecd.processes.Add(c.job.pid, c.process, h.now()); ended {
		c.process.ended(e.Status, false)
	}
	h.enforce()
}

// exit ends a process. PID 1 sometimes repeats earlier reports.
func (h *host) exit(p *process, status unix.WaitStatus) {
	if p.exited {
		return
	}
	p.exited, p.status = true, status
	for _, j := range h.jobs {
		if j.process == p || j.process != nil && j.process.exited && h.oneIn(8) {
			h.report(proc.Exit{PID: j.pid, Status: j.process.status})
		}
	}
}

// report sends an exit report, which is as unreliable as a message.
func (h *host) report(e proc.Exit) {
	h.Send(hostNode, hostNode, func() {
		if h.rexecd == nil {
			return
		}
		if p := h.rexecd.processes.Report(e, h.now()); p != nil {
			p.ended(e.Status, false)
		}
	})
}

func (h *host) signal(p *process, sig unix.Signal) lifecycle.Answer {
	if p == nil || p.exited {
		return lifecycle.Gone
	}
	if sig == unix.SIGKILL {
		h.After(h.upTo(time.Second), func() { h.exit(p, killed) })
	}
	return lifecycle.Delivered
}

// revoke models the revocation of a token, and the end of a command whose caller has closed.
func (h *host) revoke(j *job) lifecycle.Answer {
	if h.rexecd == nil {
		return lifecycle.Unanswered
	}
	c := h.rexecd.sessions.Lookup(j.token)
	if c == nil {
		h.spend(&command{job: j})
		return h.signal(j.process, unix.SIGKILL)
	}
	if c.process != nil {
		h.callerGone(j)
	}
	return lifecycle.Unanswered
}

func (h *host) callerGone(j *job) {
	if h.rexecd == nil {
		return
	}
	if c := h.rexecd.sessions.Lookup(j.token); c != nil {
		h.spend(c)
		h.rexecd.sessions.Remove(j.token, c)
		h.journals = slices.DeleteFunc(h.journals, func(other *command) bool { return other == c })
	}
}
