package procfs

import (
	"bytes"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"ssi/internal/id"
	"ssi/vproc/usage"
)

// process is a process elsewhere. It never changes; another one takes its place.
type process struct {
	node    id.Node
	pid     id.PID
	uid     uint32
	gid     uint32
	long    bool  // the command line is longer than what is here
	threads int64 // how many it has
	early   int64 // see beforeBoot
	// when this was learned; the kernel drops what it has cached of a file when it gets later
	changed time.Time
	files   [filePushed][]byte // as they are seen from here, by index in files
}

// peer is what is known of another node.
type peer struct {
	procs    map[id.PID]*process
	filling  map[id.PID]*process // what takes the place of procs when all of it has come; nil: nothing
	has      [len(files)]bool    // which files its processes have
	instance uint64
	at       uint64
	shift    int64     // see Table.shift
	polled   time.Time // when the last poll of all processes that was answered began
	asked    time.Time // when the last poll that was answered began
	heard    time.Time // when the last complete answer arrived
	poll     *poll     // in progress
	next     *poll     // to be made after it
	missed   time.Time // when the last poll failed; zero if it was answered

	arriving map[id.PID]bool // in its last answer

	left  context.Context // ends when the node is no longer UP
	leave context.CancelFunc
}

// poll is one question for what changed.
type poll struct {
	of       *peer
	began    time.Time
	quick    bool
	done     chan struct{}
	answered bool
}

// Table is the processes of all other nodes.
type Table struct {
	boot int64 // btime of this node

	mu         sync.Mutex
	self       id.Node             // 0: not known yet
	peers      map[id.Node]*peer   // the nodes that are UP, without this one
	guests     map[id.PID]*process // those that live on another node than the home of their PID
	hidden     map[id.PID]bool
	away       map[id.PID]id.Node   // PIDs of this node: where their processes live
	departures map[id.PID]departure // from other nodes, for leftFor
	info       []string             // the names in /proc/cluster
	fenced     bool
	lapsed     time.Time // when this node was last known to be in an outage
}

func newTable(boot int64) *Table {
	return &Table{boot: boot, peers: map[id.Node]*peer{}, guests: map[id.PID]*process{},
		departures: map[id.PID]departure{}}
}

// stale is what the kernel must be told: names that lead nowhere any more or
// elsewhere, and files that it may have cached and that changed.
type stale struct {
	gone    []*process
	changed []change
}

// change is a process and which of its files changed; fileDir: its user.
type change struct {
	*process
	files [filePushed]bool
}

// setCluster takes over who is UP; the processes of the others are gone.
func (t *Table) setCluster(c *Cluster) (s stale) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.self = id.Node(c.GetSelf())
	if t.fenced {
		t.lapsed = time.Now()
	}
	t.fenced = c.GetFenced()
	for n, p := range t.peers {
		if slices.Contains(c.GetUp(), uint32(n)) {
			continue
		}
		delete(t.peers, n)
		p.leave()
		for _, q := range p.procs {
			t.remove(p, q, &s)
		}
	}
	for _, n := range c.GetUp() {
		if n := id.Node(n); n != t.self && t.peers[n] == nil {
			p := &peer{procs: map[id.PID]*process{}}
			p.left, p.leave = context.WithCancel(context.Background())
			t.peers[n] = p
		}
	}
	t.hidden = pidSet(c.GetHidden())
	away := t.away
	t.away = map[id.PID]id.Node{}
	for _, m := range c.GetAway() {
		pid := id.PID(m.GetPid())
		t.away[pid] = id.Node(m.GetNode())
		if away[pid] != t.away[pid] {
			// its name may be known as that of what is a surrogate now, or of the node before
			s.gone = append(s.gone, &process{node: t.self, pid: pid})
		}
	}
	for pid := range away {
		if t.away[pid] == 0 { // it may have returned
			s.gone = append(s.gone, &process{node: t.self, pid: pid})
		}
	}
	for _, pid := range c.GetPlaced() { // its name may be known as that of its surrogate
		s.gone = append(s.gone, &process{node: t.self, pid: id.PID(pid)})
	}
	t.info = nil
	for _, f := range c.GetFiles() {
		t.info = append(t.info, f.GetName())
	}
	return s
}

func pidSet(list []int32) map[id.PID]bool {
	set := make(map[id.PID]bool, len(list))
	for _, pid := range list {
		set[id.PID(pid)] = true
	}
	return set
}

// apply takes over the answer of node n to a poll of p that began at the time began.
func (t *Table) apply(n id.Node, p *peer, rep *PollReply, began time.Time) (s stale) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if p == nil || p != t.peers[n] { // it left meanwhile; if it is back, it needs a full answer
		return s
	}
	p.instance, p.at, p.shift = rep.GetInstance(), rep.GetAt(), t.shiftOf(rep)
	if rep.GetFull() {
		p.filling = make(map[id.PID]*process, len(rep.GetProcesses()))
		p.has = [len(files)]bool{fileWhere: true, fileGoto: true}
		for i, f := range files {
			p.has[i] = p.has[i] || slices.Contains(rep.GetFiles(), f.name)
		}
	}
	now := time.Now()
	t.noteTransits(p, rep.GetTransits(), now)
	for _, m := range rep.GetGone() { // first: a process may have left and returned, or its PID be in use again
		if pid := id.PID(m); p.filling != nil {
			delete(p.filling, pid)
		} else if o := p.procs[pid]; o != nil {
			t.remove(p, o, &s)
		}
	}
	for _, m := range rep.GetProcesses() {
		q := t.process(n, m, p.shift, now)
		switch {
		case q == nil || len(p.procs) >= maxProcesses || len(p.filling) >= maxProcesses:
		case p.filling != nil:
			p.filling[q.pid] = q
		default:
			t.put(p, q, &s)
		}
	}
	if rep.GetMore() {
		return s
	}
	p.asked, p.heard = began, now
	if rep.GetAll() {
		p.polled = began
	}
	if p.filling != nil { // everything anew, and it is complete
		for pid, o := range p.procs {
			if p.filling[pid] == nil {
				t.remove(p, o, &s)
			}
		}
		for _, q := range p.filling {
			t.put(p, q, &s)
		}
		p.filling = nil
	}
	return s
}

func (t *Table) put(p *peer, q *process, s *stale) {
	o := p.procs[q.pid]
	if c, any := q.since(o); any {
		s.changed = append(s.changed, c)
	} else {
		q.changed = o.changed
	}
	p.procs[q.pid] = q
	if q.pid.Home() == q.node {
		return
	}
	if o == nil { // its name may be known as that of a local process, or of its surrogate
		s.gone = append(s.gone, q)
	}
	t.guests[q.pid] = q
}

func (t *Table) remove(p *peer, o *process, s *stale) {
	delete(p.procs, o.pid)
	if t.guests[o.pid] == o {
		delete(t.guests, o.pid)
		for _, other := range t.peers { // both nodes publish it at the end of a migration
			if q := other.procs[o.pid]; q != nil && q.node != o.pid.Home() {
				t.guests[o.pid] = q
			}
		}
	}
	s.gone = append(s.gone, o)
}

// process makes a process of what node n told; nil is for what makes no sense.
func (t *Table) process(n id.Node, m *Process, shift int64, now time.Time) *process {
	pid := id.PID(m.GetPid())
	if pid <= 0 || pid >= 1<<pidBits || pid.Home() == 0 {
		return nil
	}
	q := &process{node: n, pid: pid, uid: m.GetUid(), gid: m.GetGid(), long: m.GetLong(), changed: now}
	q.files[fileStat] = rewriteStat(m.GetStat(), shift)
	if q.files[fileStat] == nil {
		return nil
	}
	q.early = beforeBoot(m.GetStat(), shift)
	q.threads = statField(m.GetStat(), statThreads)
	q.files[fileStatus] = rewriteStatus(m.GetStatus())
	q.files[fileStatm] = m.GetStatm()
	q.files[fileCmdline] = m.GetCmdline()
	q.files[fileComm] = comm(m.GetStat())
	return q
}

// since is what changed since the process was o; nil: unknown, so everything.
func (p *process) since(o *process) (c change, any bool) {
	c.process = p
	for i := range p.files {
		c.files[i] = o == nil || !bytes.Equal(p.files[i], o.files[i])
		any = any || c.files[i]
	}
	if o != nil && (p.uid != o.uid || p.gid != o.gid || p.long != o.long) {
		for i := range c.files {
			c.files[i], any = true, true
		}
	}
	return c, any
}

// find is the process elsewhere that has a PID, or nil. Where it lives counts
// more than whose window its PID is from: there a surrogate may have it, too.
func (t *Table) find(pid id.PID) *process {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.get(pid)
}

func (t *Table) get(pid id.PID) *process {
	if p := t.peers[t.away[pid]]; p != nil && p.procs[pid] != nil {
		// the node that it has left may not have said so yet
		return p.procs[pid]
	}
	if q := t.guests[pid]; q != nil {
		return q
	}
	if p := t.peers[pid.Home()]; p != nil {
		return p.procs[pid]
	}
	return nil
}

// on is the process with a PID as node n has it.
func (t *Table) on(n id.Node, pid id.PID) *process {
	t.mu.Lock()
	defer t.mu.Unlock()
	if p := t.peers[n]; p != nil {
		return p.procs[pid]
	}
	return nil
}

// list is all processes elsewhere as /proc shows them, in the order of their PIDs.
func (t *Table) list() []*process {
	t.mu.Lock()
	defer t.mu.Unlock()
	n := 0
	for _, p := range t.peers {
		n += len(p.procs)
	}
	all := make([]*process, 0, n)
	for _, p := range t.peers {
		for pid, q := range p.procs {
			if t.get(pid) == q {
				all = append(all, q)
			}
		}
	}
	slices.SortFunc(all, byPID)
	return all
}

// listOn is the processes as node n has them.
func (t *Table) listOn(n id.Node) []*process {
	t.mu.Lock()
	defer t.mu.Unlock()
	var all []*process
	if p := t.peers[n]; p != nil {
		all = slices.AppendSeq(make([]*process, 0, len(p.procs)), maps.Values(p.procs))
	}
	slices.SortFunc(all, byPID)
	return all
}

func byPID(a, b *process) int { return int(a.pid) - int(b.pid) }

// shift is how many ticks the boot of node n is after that of this one.
func (t *Table) shift(n id.Node) int64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	if p := t.peers[n]; p != nil {
		return p.shift
	}
	return 0
}

// shiftOf is shift for the sender of a reply.
func (t *Table) shiftOf(rep *PollReply) int64 {
	if rep.GetBootTicks() == 0 {
		return (rep.GetBoot() - t.boot) * tick
	}
	return rep.GetBootTicks() - usage.BootEpoch()
}

// itself is the number of this node; 0: not known yet.
func (t *Table) itself() id.Node {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.self
}

// has reports whether processes of node n have a file.
func (t *Table) has(n id.Node, file int) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.peers[n]
	return p != nil && p.has[file]
}

// up reports whether node n is another one and UP, and when it was last asked
// what changed.
func (t *Table) up(n id.Node) (polled time.Time, up bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.peers[n]
	if p == nil {
		return time.Time{}, false
	}
	return p.polled, true
}

// nodes is the other nodes that are UP.
func (t *Table) nodes() []id.Node {
	t.mu.Lock()
	defer t.mu.Unlock()
	var ns []id.Node
	for n := range t.peers {
		ns = append(ns, n)
	}
	slices.Sort(ns)
	return ns
}

// place reports how to show a PID that exists on this node: as a local process, or as the remote process q that it
// represents, which is nil if unknown. standin reports whether a PID is a placeholder. A process with another node's
// PID that is not a placeholder runs here, whatever other nodes publish.
func (t *Table) place(pid id.PID, standin func(id.PID) bool) (q *process, local bool) {
	t.mu.Lock()
	q, self, hidden, away := t.get(pid), t.self, t.hidden[pid], t.away[pid] != 0
	t.mu.Unlock()
	switch home := pid.Home(); {
	case hidden && standin(pid): // t.hidden lags, and a placeholder may have become a process since
		return q, false
	case home == self && q != nil && !away && !standin(pid): // it has returned since its last node was polled
		return nil, true
	case home == self: // else it is a surrogate; until the other node tells of the process, all there is
		return q, q == nil
	case home == 0 || !standin(pid):
		return nil, true
	}
	return q, false
}

// lives is the node on which the process of a PID of this node lives, 0 if it is here.
func (t *Table) lives(pid id.PID) id.Node {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.away[pid]
}

// clusterFiles is the names in /proc/cluster.
func (t *Table) clusterFiles() []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.info
}
