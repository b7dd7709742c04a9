package procfs

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"time"

	"google.golang.org/protobuf/proto"

	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/sys"
	"ssi/vproc/usage"
)

const (
	// maxCmdline is how long a command line is pushed.
	maxCmdline = 4096
	// maxReply is about how many bytes of processes one answer to a poll has.
	maxReply = 2 << 20
	// maxGone is how many ends are remembered; who asks for older ones is told
	// everything anew.
	maxGone = 8192
	// maxProcesses is how many processes of a node are published.
	maxProcesses = 1 << 16
	// Full scans begin at least freshFor apart, and scanShare times their duration apart, up to keepUp.
	freshFor  = 5 * time.Millisecond
	scanShare = 4
	// young is how long also a quick scan looks at a process: most execute a program soon.
	young = 2 * time.Second
	// sweep is after how many scans of all a process is read again whose stat did not
	// change: a change of users or signals does not show there.
	sweep = 16
)

// Publisher tells other nodes of the processes of this one.
type Publisher struct {
	// Transits may be set before the first poll.
	Transits *Transits

	self     id.Node
	dir      *os.File // the plain proc(5) of the node
	placed   func(id.PID) bool
	hidden   func(id.PID) bool
	boot     int64
	files    []string
	instance uint64

	turn  chan struct{} // of capacity 1: who holds it may touch what follows
	procs map[id.PID]*published
	gone  []ended // oldest first
	at    uint64  // of the last change
	lost  uint64  // of the last change that gone does not hold any more
	scans uint64
	any   pace   // of the last scan
	whole pace   // of the last one that looked at all processes
	round uint64 // number of that
	quick bool   // this one does not
	buf   []byte
	more  map[int]usage.Account // what the kernel has not counted, at this scan

	moving map[id.PID]*Transit // at any time during the last scan
}

// pace is when a scan began and how long it took.
type pace struct {
	began time.Time
	took  time.Duration
}

// due reports whether it is time for another scan for who asked at a time.
func (p pace) due(asked time.Time) bool {
	return p.began.Before(asked) && asked.Sub(p.began) >= max(freshFor, min(scanShare*p.took, keepUp))
}

// published is a process as others know it.
type published struct {
	*Process        // never changes
	at       uint64 // of its last change
	seen     uint64 // number of the scan
	born     time.Time
}

type ended struct {
	at  uint64
	pid id.PID
}

// NewPublisher publishes what is in the proc(5) at root for node self: the processes
// with PIDs of its window without those for which hidden is true, surrogates of what lives
// elsewhere; and of the others those for which placed is true, which live here
// under a PID of another node. Both may be nil (none) and must not block. The caller closes the publisher.
func NewPublisher(root string, self id.Node, placed, hidden func(id.PID) bool) (*Publisher, error) {
	d, err := os.Open(root)
	if err != nil {
		return nil, fmt.Errorf("open the process list: %w", err)
	}
	p := &Publisher{
		self: self, dir: d, placed: placed, hidden: hidden, instance: rand.Uint64() | 1, turn: make(chan struct{}, 1),
		procs: map[id.PID]*published{}, buf: make([]byte, readBuffer),
	}
	if p.boot, err = bootTime(d); err == nil {
		p.files, err = namesIn(d, "1") // there is no self in the proc(5) of another PID namespace
		p.files = append(p.files, files[fileContext].name)
	}
	if err != nil {
		_ = d.Close()
		return nil, fmt.Errorf("read the process list: %w", err)
	}
	return p, nil
}

// Close closes the directory; no call may be running.
func (p *Publisher) Close() error { return p.dir.Close() }

// bootTime is btime of proc_stat(5): when this kernel started, in seconds since
// 1970. All on one kernel read the same number, always.
func bootTime(proc *os.File) (int64, error) {
	b, err := os.ReadFile(proc.Name() + "/stat")
	if err != nil {
		return 0, fmt.Errorf("read the boot time: %w", err)
	}
	_, rest, _ := bytes.Cut(b, []byte("\nbtime "))
	line, _, _ := bytes.Cut(rest, []byte("\n"))
	t, err := strconv.ParseInt(string(line), 10, 64)
	if err != nil {
		return 0, fmt.Errorf("read the boot time: %s/stat: %w", proc.Name(), err)
	}
	return t, nil
}

// Poll implements the service.
func (p *Publisher) Poll(ctx context.Context, req *PollRequest) (*PollReply, error) {
	asked := time.Now()
	select {
	case p.turn <- struct{}{}:
		defer func() { <-p.turn }()
	case <-ctx.Done(): // some process blocks the scan of another caller
		return nil, errno.New(errno.Timeout, "list processes", p.self, "%w", ctx.Err())
	}
	quick := req.GetQuick() && asked.Sub(p.whole.began) < keepUp
	// Only full scans are rate-limited. Every reply must have the processes that started before the request.
	if full := !quick && p.whole.due(asked); full || p.any.began.Before(asked) {
		if err := p.scan(!full); err != nil {
			return nil, err
		}
	}
	rep := p.changes(req)
	rep.All = !quick
	return rep, nil
}

// changes is what is new since the last poll of this caller.
func (p *Publisher) changes(req *PollRequest) *PollReply {
	since := req.GetSince()
	rep := &PollReply{Instance: p.instance, At: p.at, Boot: p.boot, BootTicks: usage.BootEpoch()}
	if req.GetInstance() != p.instance || since > p.at || since < p.lost {
		since, rep.Full, rep.Files = 0, true, p.files
	}
	for _, tr := range p.moving {
		if state := tr.GetState(); state != Transit_FROZEN {
			rep.Transits = append(rep.Transits, &Transit{Pid: tr.GetPid(), State: state, Time: int64(tr.age())})
		}
	}
	var changed []*published
	for _, q := range p.procs {
		if q.at > since {
			changed = append(changed, q)
		}
	}
	slices.SortFunc(changed, func(a, b *published) int { return cmp.Compare(a.at, b.at) })
	size := 0
	for _, c := range changed {
		if size > maxReply {
			rep.More = true
			break
		}
		rep.Processes = append(rep.Processes, c.Process)
		size += len(c.Stat) + len(c.Status) + len(c.Statm) + len(c.Cmdline) + 32
		if size > maxReply {
			rep.At = c.at
		}
	}
	if !rep.More {
		rep.At = p.at
	}
	if !rep.Full {
		first, _ := slices.BinarySearchFunc(p.gone, since+1,
			func(e ended, at uint64) int { return cmp.Compare(e.at, at) })
		for _, e := range p.gone[first:] {
			if e.at <= rep.At {
				rep.Gone = append(rep.Gone, int32(e.pid))
			}
		}
	}
	return rep
}

// scan brings the table up to date, as a stranger sees it; a quick one only looks at the
// processes that are new or young.
func (p *Publisher) scan(quick bool) error {
	p.any.began, p.quick = time.Now(), quick
	p.scans++
	if !quick {
		p.round++
	}
	var err error
	p.moving = p.Transits.during(func() {
		p.more = usage.AllUncounted()
		err = sys.As(sys.Credentials{UID: stranger, GID: stranger}, p.scanAs)
	})
	p.overrule()
	p.any.took = time.Since(p.any.began)
	if !quick {
		p.whole = p.any
	}
	if err != nil {
		return errno.New(errno.Other, "list processes", p.self, "%w", err)
	}
	for pid, q := range p.procs {
		if q.seen == p.scans {
			continue
		}
		delete(p.procs, pid)
		p.at++
		p.gone = append(p.gone, ended{p.at, pid})
	}
	if n := len(p.gone) - maxGone; n > 0 {
		p.lost = p.gone[n-1].at
		p.gone = append(p.gone[:0], p.gone[n:]...)
	}
	return nil
}

func (p *Publisher) scanAs() error {
	list, err := namesIn(p.dir, ".")
	if err != nil {
		return err
	}
	for _, name := range list {
		if pid, ok := pidOf(name); ok && p.shown(pid) && p.Transits.get(pid).GetState() != Transit_FROZEN {
			p.look(pid)
		}
	}
	return nil
}

// overrule replaces what the scan has found of migrating processes.
func (p *Publisher) overrule() {
	for pid, tr := range p.moving {
		switch q := p.procs[pid]; {
		case tr.GetState() == Transit_FROZEN:
			p.publish(tr.GetProcess())
		case q != nil && (tr.GetState() == Transit_ARRIVING || pid.Home() != p.self || !p.shown(pid)):
			q.seen = 0
		}
	}
}

// shown reports whether a PID of this node is published.
func (p *Publisher) shown(pid id.PID) bool {
	switch pid.Home() {
	case 0:
		return false
	case p.self:
		return p.hidden == nil || !p.hidden(pid)
	}
	return p.placed != nil && p.placed(pid) // else a stand-in, or a stray
}

// look reads a process again if it may have changed. One that ends meanwhile is
// left as not seen.
func (p *Publisher) look(pid id.PID) {
	q := p.procs[pid]
	if q != nil && p.quick && p.any.began.Sub(q.born) > young {
		q.seen = p.scans
		return
	}
	stat, err := readStat(p.dir, pid, p.more, p.buf)
	if err != nil {
		return
	}
	if q != nil && bytes.Equal(q.Stat, stat) && (uint64(pid)+p.round)%sweep != 0 {
		q.seen = p.scans
	} else if now := readRest(p.dir, pid, stat, p.buf); now != nil {
		p.publish(now)
	}
}

// publish records that the current scan has found a process.
func (p *Publisher) publish(now *Process) {
	pid := id.PID(now.GetPid())
	q := p.procs[pid]
	if q == nil {
		if len(p.procs) >= maxProcesses {
			return
		}
		q = &published{born: p.any.began}
	}
	at := q.at
	if at == 0 || !proto.Equal(q.Process, now) {
		p.at++
		at = p.at
	}
	p.procs[pid] = &published{now, at, p.scans, q.born}
}
