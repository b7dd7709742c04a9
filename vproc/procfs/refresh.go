package procfs

import (
	"context"
	"sync"
	"time"

	"ssi/internal/id"
	"ssi/internal/retry"
)

const (
	// maxPoll is how long a node that is UP may take to answer a poll. Listings and lookups then fail.
	maxPoll = 5 * time.Second
	// pollRetry is the pause before a failed poll is repeated.
	pollRetry = 50 * time.Millisecond
	// lateWait replaces maxPoll for a node that has just missed it, so that commands are not delayed repeatedly.
	lateWait = 500 * time.Millisecond
	// detailWait is how long a lookup waits for newer details of a known process.
	detailWait = time.Second
	// publishWait is how long a process that exists may take to appear in its node's answers.
	publishWait = time.Second
	// old is the age from which on what a node told is asked for again when one of
	// its processes is looked at.
	old = time.Second
	// attrTTL is how long the kernel believes what it was told of a remote process. For that
	// long after the last answer the table is kept up to date, every keepUp.
	attrTTL = 10 * time.Second
	keepUp  = 500 * time.Millisecond
)

// Peers is how other nodes are asked.
type Peers interface {
	Poll(ctx context.Context, n id.Node, req *PollRequest) (*PollReply, error)
	Fetch(ctx context.Context, n id.Node, req *FetchRequest) (*FetchReply, error)
}

// refresher keeps the table up to date.
type refresher struct {
	table *Table
	peers Peers
	tell  func(stale) // tells the kernel; must not wait for a request
	rest  func()      // if set, called when nobody has looked at remote processes for attrTTL
	ctx   context.Context
	wg    sync.WaitGroup

	mu   sync.Mutex
	used time.Time     // when remote processes were last looked at
	wake chan struct{} // of capacity 1
}

func newRefresher(ctx context.Context, t *Table, peers Peers, tell func(stale)) *refresher {
	return &refresher{table: t, peers: peers, tell: tell, ctx: ctx, wake: make(chan struct{}, 1)}
}

// run keeps what the kernel may have cached up to date until the context ends, and waits for
// everything then.
func (r *refresher) run() {
	defer r.wg.Wait()
	for {
		select {
		case <-r.ctx.Done():
			return
		case <-r.wake:
		}
		for t := time.NewTimer(keepUp); ; t.Reset(keepUp) {
			select {
			case <-r.ctx.Done():
				t.Stop()
				return
			case <-t.C:
			}
			r.mu.Lock()
			idle := time.Since(r.used) > attrTTL
			r.mu.Unlock()
			if idle {
				if r.rest != nil {
					r.rest()
				}
				break
			}
			for _, n := range r.table.nodes() {
				if polled, up := r.table.up(n); up && time.Since(polled) >= keepUp {
					r.start(n, polled, false)
				}
			}
		}
	}
}

// looked notes that the kernel was told something of a remote process.
func (r *refresher) looked() {
	r.mu.Lock()
	asleep := time.Since(r.used) > attrTTL
	r.used = time.Now()
	r.mu.Unlock()
	if asleep {
		select {
		case r.wake <- struct{}{}:
		default:
		}
	}
}

// start makes sure that node n is asked what changed after the time since, or, if quick is set, at least who
// began and who ended, and returns what to wait for: nil if it is not UP.
func (r *refresher) start(n id.Node, since time.Time, quick bool) *poll {
	t := r.table
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.peers[n]
	switch {
	case p == nil || r.ctx.Err() != nil:
		return nil
	case p.poll == nil:
		p.poll = &poll{of: p, began: time.Now(), quick: quick, done: make(chan struct{})}
		r.wg.Add(1)
		go r.ask(n, p)
		return p.poll
	case p.poll.began.After(since) && (quick || !p.poll.quick):
		return p.poll
	case p.next == nil:
		p.next = &poll{of: p, quick: true, done: make(chan struct{})}
	}
	p.next.quick = p.next.quick && quick
	return p.next
}

// ask polls node n, and again if someone wanted to know it while that lasted.
func (r *refresher) ask(n id.Node, p *peer) {
	defer r.wg.Done()
	for {
		r.table.mu.Lock()
		began, quick := p.poll.began, p.poll.quick
		r.table.mu.Unlock()
		err := r.all(n, p, began, quick)
		r.table.mu.Lock()
		if p.poll.answered = err == nil; err == nil {
			p.missed = time.Time{}
		} else {
			p.missed = time.Now()
		}
		close(p.poll.done)
		p.poll, p.next = p.next, nil
		if p.poll == nil {
			r.table.mu.Unlock()
			return
		}
		p.poll.began = time.Now()
		r.table.mu.Unlock()
	}
}

// all polls until there is no more.
func (r *refresher) all(n id.Node, p *peer, began time.Time, quick bool) error {
	ctx, cancel := context.WithTimeout(r.ctx, maxPoll)
	defer cancel()
	for {
		r.table.mu.Lock()
		req := &PollRequest{Instance: p.instance, Since: p.at, Quick: quick}
		r.table.mu.Unlock()
		rep, err := r.peers.Poll(ctx, n, req)
		if err != nil {
			if p.left.Err() != nil || retry.Pause(ctx, pollRetry) != nil {
				return err
			}
			continue
		}
		rep.All = rep.GetAll() || !quick
		r.tell(r.table.apply(n, p, rep, began))
		if !rep.GetMore() || p.left.Err() != nil {
			return nil
		}
	}
}

// refresh asks nodes for the details of their processes, and waits up to wait for the answers. It does not wait for a
// node whose current poll is already overdue. The table keeps the last known details of such a node.
func (r *refresher) refresh(wait time.Duration, nodes ...id.Node) {
	r.await(false, nodes, func(p *peer) time.Duration {
		if p.late() || p.poll != nil && time.Since(p.poll.began) > wait {
			return 0
		}
		return wait
	})
}

// enumerate asks nodes which processes they have. It reports whether each has answered or left the cluster. If not,
// the table may lack processes that exist.
func (r *refresher) enumerate(nodes ...id.Node) bool {
	return r.await(true, nodes, func(p *peer) time.Duration {
		if p.late() {
			return lateWait
		}
		return maxPoll
	})
}

// late reports whether the node has recently failed to answer within maxPoll. The caller holds Table.mu.
func (p *peer) late() bool { return time.Since(p.missed) < 2*maxPoll }

// await polls nodes in parallel and reports whether each answered, or left, within its limit. A signal to the calling
// program does not end the wait, because programs expect neither EINTR nor a partial result from /proc.
func (r *refresher) await(quick bool, nodes []id.Node, limit func(*peer) time.Duration) (complete bool) {
	now, deadlines := time.Now(), map[*poll]time.Time{}
	for _, n := range nodes {
		if p := r.start(n, now, quick); p != nil {
			r.table.mu.Lock()
			deadlines[p] = now.Add(limit(p.of))
			r.table.mu.Unlock()
		}
	}
	complete = r.ctx.Err() == nil
	for p, deadline := range deadlines {
		select {
		case <-p.done:
		case <-p.of.left.Done():
		case <-time.After(time.Until(deadline)):
		}
		r.table.mu.Lock()
		complete = complete && (p.answered || p.of.left.Err() != nil)
		r.table.mu.Unlock()
	}
	return complete
}
