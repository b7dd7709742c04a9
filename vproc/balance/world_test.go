package balance

import (
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"ssi/internal/id"
)

const (
	step     = 50 * time.Millisecond
	lookStep = int(Tick / step)
	forever  = 1000 * time.Hour
)

// world is a cluster in which reports are late and moves take time. The clocks of its nodes are years apart.
type world struct {
	rand    *rand.Rand
	steps   int
	nodes   []*machine
	delay   int  // of reports, in steps, at most
	moving  bool // running processes are levelled
	placing bool // and those that begin
	lastPID id.PID

	moves   int
	ended   int
	elapsed time.Duration // sum over those that have ended
	most    int           // moves of one process
	bounces int           // moves back to the node that a process left within returnRest, and away again
}

type machine struct {
	Load
	epoch    time.Time
	phase    int
	jobs     []*job
	reports  []Load // of the last steps
	balancer *Balancer
	schedule Schedule
	chooser  Chooser
	lie      func(*Load)
	peak     int
}

type job struct {
	Task
	home   id.Node
	born   time.Duration
	work   time.Duration // that is left, at 1000 MHz
	pulse  int           // not 0: it runs and sleeps for so many steps in turn
	fixed  bool          // it is not registered
	move   Decision      // under way
	lands  int
	moves  int
	leftAt map[id.Node]time.Duration
}

func newWorld(seed uint64, nodes, cpus int) *world {
	w := &world{rand: rand.New(rand.NewPCG(seed, 0)), delay: 4, moving: true}
	for i := range nodes {
		n := id.Node(i + 1)
		w.nodes = append(w.nodes, &machine{balancer: New(n), phase: w.rand.IntN(lookStep),
			epoch: time.Unix(w.rand.Int64N(1<<32), 0),
			Node:  n, CPUs: cpus, Speed: 1000, MemTotal: 64 << 30, MemAvailable: 32 << 30})
	}
	w.report()
	return w
}

func (w *world) time() time.Duration { return time.Duration(w.steps) * step }

func (w *world) now(m *machine) time.Time { return m.epoch.Add(w.time()) }

// start begins a program for a user of a node.
func (w *world) start(on int, work time.Duration) *job {
	w.lastPID++
	m := w.nodes[on]
	j := &job{PID: w.lastPID, Threads: 1, Bytes: 2 << 20, home: m.Node, born: w.time(), work: work,
		leftAt: map[id.Node]time.Duration{}}
	if w.placing {
		p := m.chooser.Choose(w.table(m), m.Node, w.now(m))
		p.Begun(w.now(m))
		m = w.nodes[p.Node-1]
	}
	m.jobs = append(m.jobs, j)
	return j
}

func (w *world) runs(j *job) bool { return j.pulse == 0 || w.steps/j.pulse%2 == 0 }

func (w *world) running(m *machine) (n int) {
	for _, j := range m.jobs {
		if w.runs(j) {
			n++
		}
	}
	return n
}

func (w *world) table(of *machine) Table {
	t := make(Table, len(w.nodes))
	for i, m := range w.nodes {
		late := 0
		if m != of {
			late = w.rand.IntN(len(m.reports))
		}
		t[i] = m.reports[len(m.reports)-1-late]
		t[i].At = w.now(of).Add(-time.Duration(late) * step)
	}
	return t
}

func (w *world) report() {
	for _, m := range w.nodes {
		m.Running = w.running(m)
		m.peak = max(m.peak, m.Running)
		if w.steps%40 == m.phase { // as package proctab
			m.Recent += (float64(m.Running) - m.Recent) * (1 - math.Exp(-2.0/5))
		}
		l := m.Load
		if m.lie != nil {
			m.lie(&l)
		}
		m.reports = append(m.reports[max(0, len(m.reports)-w.delay):], l)
	}
}

func (w *world) run(d time.Duration) {
	for range d / step {
		w.steps++
		for _, m := range w.nodes {
			w.compute(m)
		}
		w.report()
		for _, m := range w.nodes {
			if w.moving && w.steps%lookStep == m.phase {
				w.look(m)
			}
		}
	}
}

func (w *world) compute(m *machine) {
	share := step * time.Duration(m.CPUs) / time.Duration(max(m.CPUs, w.running(m)))
	m.jobs = slices.DeleteFunc(m.jobs, func(j *job) bool {
		if j.Age += step; w.runs(j) && j.move.To == 0 {
			j.CPU += share
			j.work -= share * time.Duration(m.Speed) / 1000
		}
		if j.move.To != 0 && w.steps >= j.lands {
			w.land(m, j)
			return true
		}
		if j.work <= 0 {
			w.ended++
			w.elapsed += w.time() - j.born
		}
		return j.work <= 0
	})
}

func (w *world) land(from *machine, j *job) {
	from.balancer.Moved(j.move, w.now(from))
	if at, ok := j.leftAt[from.Node]; ok && w.time()-at < returnRest {
		w.bounces++
	}
	j.leftAt[from.Node] = w.time()
	to := w.nodes[j.move.To-1]
	to.jobs = append(to.jobs, j)
	j.move, j.Before, j.Age, j.CPU = Decision{}, j.Before+j.Age, 0, 0
	j.moves++
	if !slices.ContainsFunc(from.jobs, func(j *job) bool { return j.move.To != 0 }) {
		from.Offers = 0
	}
	w.moves++
	w.most = max(w.most, j.moves)
}

// look is what package leveller does.
func (w *world) look(m *machine) {
	if slices.ContainsFunc(m.jobs, func(j *job) bool { return j.move.To != 0 }) {
		return
	}
	now := w.now(m)
	if m.Running <= m.CPUs {
		m.balancer.Observe(nil, now)
		m.schedule, m.Offers = Schedule{}, 0
		return
	}
	if !m.schedule.Due(m.Running, now) {
		return
	}
	var tasks []Task
	for _, j := range m.jobs {
		if w.runs(j) && !j.fixed {
			j.Guest = j.home != m.Node
			tasks = append(tasks, j.Task)
		}
	}
	m.balancer.Observe(tasks, now)
	var moves []Decision
	if m.Offers = m.balancer.Offers(now); m.balancer.Ready(now) > 0 {
		moves = m.balancer.Decide(m.schedule.Smooth(w.table(m), m.Node), now)
	}
	m.schedule.Done(len(moves), len(w.nodes), 0, now)
	for _, d := range moves {
		j := m.jobs[slices.IndexFunc(m.jobs, func(j *job) bool { return j.PID == d.PID })]
		j.move, j.lands = d, w.steps+1+w.rand.IntN(3)
	}
}

// spread is the fewest and the most processes of a node.
func (w *world) spread() (least, most int) {
	least = math.MaxInt
	for _, m := range w.nodes {
		least, most = min(least, len(m.jobs)), max(most, len(m.jobs))
	}
	return least, most
}
