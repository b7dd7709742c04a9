package names

import (
	"context"
	"errors"
	"slices"
	"time"

	"ssi/cluster/iod"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
)

const (
	// batchTime is how long removed names are collected before the index is told.
	batchTime = 10 * time.Millisecond
	// scanTime is the interval at which names without a directory are compared with the kernel, and at which a node
	// whose names the index lacks tries again.
	scanTime = 10 * time.Second
	// retryTime is the longest pause after a failed update.
	retryTime = 200 * time.Millisecond
)

var errViewChanged = errors.New("the membership has changed")

// withRecord calls f with the record locked, if the table has an index.
func (t *Table) withRecord(f func(*record)) {
	if t.record != nil {
		t.mu.Lock()
		defer t.mu.Unlock()
		f(t.record)
	}
}

func (t *Table) tick() (now stamp) {
	t.withRecord(func(r *record) { now = r.tick() })
	return now
}

func poke(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// isCurrent reports whether v is still this node's view.
func (t *Table) isCurrent(v iod.View) bool {
	epoch, own := t.net.Current()
	return epoch == v.Epoch && own == v.Own
}

// askIndex sends a request to the index node of v. It fails with errViewChanged unless v is still in force after the
// answer, and with errno.NotFound if that node keeps no index.
func (t *Table) askIndex(ctx context.Context, v iod.View, r *Request) (reply *Candidates, err error) {
	n := indexNode(v)
	r.Epoch = uint64(v.Epoch)
	err = t.net.Try(ctx, n, func(ctx context.Context) (err error) {
		if reply = (&Candidates{}); n == t.self {
			reply, err = t.serveIndex(ctx, n, r)
		} else {
			err = t.net.Send(ctx, n, t.method+indexSuffix, r, reply)
		}
		switch leased := len(v.Members) == 1 || t.net.Leased(); {
		case !t.isCurrent(v):
			return nil
		case err == nil && !leased: // the others may have built an index without this node
			return errno.New(errno.Fenced, "", t.self, "the node's lease has expired")
		}
		return err
	})
	if !t.isCurrent(v) {
		return nil, errViewChanged
	}
	return reply, err
}

// candidates returns the other members to query for a name, and whether the index has chosen them. If held is set, it
// also adds this node to the candidates.
func (t *Table) candidates(ctx context.Context, v iod.View, name string, held bool) ([]iod.Member, bool, error) {
	if t.record == nil {
		return t.others(v), false, nil
	}
	r := &Request{Find: encodeKeys(name)}
	if held {
		r.Add, r.Stamp = r.GetFind(), uint64(t.tick())
	}
	reply, err := t.askIndex(ctx, v, r)
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case errno.Is(err, errno.NotFound):
		t.record.lapse()
		return t.others(v), false, nil
	case err != nil:
		return nil, false, err
	case reply.GetUnlisted():
		t.record.lapse()
	case !t.record.isSynced():
		poke(t.urgent)
	}
	if held {
		t.record.confirm(stamp(r.GetStamp()), name)
	}
	return slices.DeleteFunc(t.others(v), func(m iod.Member) bool {
		return t.record.trusts(v, m) && !slices.Contains(reply.GetNodes(), uint32(m.Node))
	}), true, nil
}

func (t *Table) others(v iod.View) []iod.Member {
	return slices.DeleteFunc(slices.Clone(v.Members), func(m iod.Member) bool { return m.Node == t.self })
}

// hold keeps this node a candidate for a name, once it is one, until release is called.
func (t *Table) hold(name string) (release func()) {
	t.withRecord(func(r *record) { r.hold(name) })
	return func() {
		t.withRecord(func(r *record) { r.release(name) })
		poke(t.changed)
	}
}

// list returns the kernel's names, and a stamp from before it has looked. ok is false if they are not all known.
func (t *Table) list() (names []string, began stamp, ok bool) {
	began = t.tick()
	if t.source.List == nil {
		return nil, began, true
	}
	names, err := t.source.List()
	return names, began, err == nil && len(names) <= maxNames
}

// serveListing answers the index node.
func (t *Table) serveListing(ctx context.Context, r *Request) (l *Listing, _ error) {
	if err := t.awaitsEpoch(id.Epoch(r.GetEpoch())); err != nil { // it could still be granted names by an old index
		return nil, err
	}
	names, began, ok := t.list()
	if !ok {
		t.withRecord((*record).lapse)
		return &Listing{}, nil
	}
	t.withRecord(func(r *record) { l = r.listing(names, began) })
	poke(t.changed)
	return l, t.settle(ctx)
}

// maintain keeps the index up to date until ctx ends.
func (t *Table) maintain(ctx context.Context) {
	scans := time.NewTicker(scanTime)
	defer scans.Stop()
	for relist := true; ; {
		for range retry.Until(ctx, time.Millisecond, retryTime) {
			err := t.report(ctx, relist)
			if err != nil {
				t.withRecord((*record).lapse)
			}
			if relist = true; err == nil || errno.Is(err, errno.NotFound) {
				break
			}
		}
		select {
		case <-t.urgent:
		case <-t.changed:
			select {
			case <-t.urgent:
			case <-time.After(batchTime):
				relist = false
			case <-ctx.Done():
			}
		case <-scans.C:
			t.scan()
		case <-ctx.Done():
		}
		if ctx.Err() != nil {
			return
		}
	}
}

// scan finds the changes that no directory reports.
func (t *Table) scan() {
	t.dropOldIndex()
	if t.source.Dir == "" {
		if names, began, ok := t.list(); ok {
			t.withRecord(func(r *record) { r.compare(names, began) })
		}
	}
}

// report sends the changes of this node's names to the index. If relist is set and the index may lack some names, it
// then has the index fetch all of them.
func (t *Table) report(ctx context.Context, relist bool) error {
	var dirty, present, absent, add, remove []string
	var at stamp
	t.withRecord(func(r *record) { dirty, at = r.takeDirty() })
	for _, name := range dirty {
		if t.exists(name) {
			present = append(present, name)
		} else {
			absent = append(absent, name)
		}
	}
	if len(absent) > 0 {
		if err := t.settle(ctx); err != nil { // until then, a lookup of a removed name must wait for this node
			return err
		}
	}
	t.withRecord(func(r *record) {
		add, remove, at = r.update(present, absent, at)
		relist = relist && !r.isSynced()
	})
	if len(add) == 0 && len(remove) == 0 && !relist {
		return nil
	}
	v, err := t.net.View(ctx)
	if err != nil {
		return err
	}
	request := &Request{Stamp: uint64(at), Add: encodeKeys(add...), Remove: encodeKeys(remove...)}
	if relist {
		request.Relist = uint32(t.self)
	}
	reply, err := t.askIndex(ctx, v, request)
	if err == nil {
		t.withRecord(func(r *record) {
			if r.confirm(at, add...); reply.GetUnlisted() {
				r.lapse()
			} else if relist {
				r.sync(at, v.Epoch)
			}
		})
	}
	return err
}
