package leveller

import (
	"context"
	"sync"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/vproc/balance"
)

const (
	// askTime is how long a node has to answer.
	askTime = time.Second
	// off is balance.Load.Closed of a node that is switched off.
	off = "levelling is off there"
)

// table is the last that each node has told.
type table struct {
	ask func(context.Context, id.Node, time.Duration) api.Load

	ctx    context.Context // of the questions, which outlive who has asked
	cancel context.CancelFunc
	wg     sync.WaitGroup

	mu    sync.Mutex
	nodes [id.MaxNode + 1]entry
}

type entry struct {
	load   balance.Load
	asking chan struct{} // closed with the answer; nil while there is no question
	silent bool          // it did not answer the last question, and is not waited for
}

// get asks those nodes whose report is older than maxAge, and waits for them until ctx ends.
func (t *table) get(ctx context.Context, nodes []id.Node, maxAge time.Duration) balance.Table {
	for _, answer := range t.refresh(nodes, maxAge) {
		select {
		case <-answer:
		case <-ctx.Done():
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	all := make(balance.Table, len(nodes))
	for i, n := range nodes {
		all[i] = t.nodes[n].load
		all[i].Node = n
	}
	return all
}

func (t *table) refresh(nodes []id.Node, maxAge time.Duration) (answers []chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	for _, n := range nodes {
		e := &t.nodes[n]
		if now.Sub(e.load.At) < maxAge {
			continue
		}
		if e.asking == nil && t.ctx.Err() == nil {
			e.asking = make(chan struct{})
			t.wg.Go(func() { t.take(e, t.ask(t.ctx, n, askTime), now) })
		}
		if e.asking != nil && !e.silent {
			answers = append(answers, e.asking)
		}
	}
	return answers
}

// take notes an answer.
func (t *table) take(e *entry, l api.Load, asked time.Time) {
	load := balance.Load{At: asked, CPUs: l.CPUs, Speed: l.Speed, Running: l.Running, Recent: l.Recent,
		Offers: l.Offers, CPUPressure: l.CPUPressure, MemPressure: l.MemPressure, MemTotal: l.MemTotal,
		MemAvailable: l.MemAvailable}
	switch {
	case l.Error != "":
		load.Closed = l.Error
	case l.Levelling == nil:
		load.Closed = "its version of ssi does not support load levelling"
	case !*l.Levelling:
		load.Closed = off
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	close(e.asking)
	*e = entry{load: load, silent: l.Error != ""}
}

func (t *table) close() {
	t.mu.Lock()
	t.cancel()
	t.mu.Unlock()
	t.wg.Wait()
}
