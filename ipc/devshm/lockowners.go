package devshm

import (
	"errors"
	"maps"
	"slices"
	"sync"

	"ssi/cfs/holder"
	"ssi/cfs/journal"
	"ssi/cluster/iod"
)

// lockOwner is a descriptor table or an open file description. The kernel derives Number from its address.
type lockOwner struct {
	Number uint64
	Flock  bool
}

// claim records that an owner has requested a lock through an open file, and so may hold one.
type claim struct {
	Owner   lockOwner
	Handle  uint64
	Session iod.Session // with the home, at the time of the request
}

type claimState struct {
	claim
	begun, ended int           // lock requests
	released     chan struct{} // set when the open file is released; closed when its locks are gone
}

// lockOwners tracks the claims of this node's processes. Closing a file that has none costs no message.
type lockOwners struct {
	mu     sync.Mutex
	saved  *journal.Table
	claims map[uint64][]*claimState // by file

	// summarize returns what other daemons must know about the claims on a file.
	summarize func(node uint64, claims []*claimState) holder.Claim
	published map[uint64]holder.Claim // by file
}

// restore loads the claims that the previous daemon saved.
func (o *lockOwners) restore(saved *journal.Table) error {
	o.saved, o.claims = saved, map[uint64][]*claimState{}
	all, err := loadRecords[claim](saved)
	for node, claims := range all {
		for _, c := range claims {
			o.claims[node] = append(o.claims[node], &claimState{claim: c})
		}
	}
	return errors.Join(err, o.restorePublished())
}

// restorePublished replaces the claims that the previous daemon has published.
func (o *lockOwners) restorePublished() error {
	o.published = map[uint64]holder.Claim{}
	old, err := holder.Claims()
	err = errors.Join(err, o.publishAll())
	current := map[holder.Claim]bool{}
	for _, c := range o.published {
		current[c] = true
	}
	for _, c := range old {
		if !current[c] {
			err = errors.Join(err, c.Withdraw())
		}
	}
	return err
}

// publishAll updates the published claims of all files.
func (o *lockOwners) publishAll() (err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for node := range o.claims {
		err = errors.Join(err, o.publish(node))
	}
	return err
}

// publish updates the published claim of a file. o.mu is held.
func (o *lockOwners) publish(node uint64) error {
	old, had := o.published[node]
	if len(o.claims[node]) == 0 {
		delete(o.published, node)
	} else if now := o.summarize(node, o.claims[node]); now == old {
		return nil
	} else if err := now.Publish(); err != nil {
		return err
	} else {
		o.published[node] = now
	}
	if had {
		return old.Withdraw()
	}
	return nil
}

// store replaces the claims on a file. o.mu is held.
func (o *lockOwners) store(node uint64, states []*claimState) error {
	if o.claims[node] = states; len(states) == 0 {
		delete(o.claims, node)
	}
	claims := make([]claim, len(states))
	for i, c := range states {
		claims[i] = c.claim
	}
	return errors.Join(saveRecords(o.saved, node, claims), o.publish(node))
}

// begin records a claim before its request is sent. The caller calls end afterwards, also after an error.
func (o *lockOwners) begin(node uint64, c claim) (end func(), err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	i := slices.IndexFunc(o.claims[node], func(s *claimState) bool { return s.claim == c })
	if i < 0 {
		i = len(o.claims[node])
		err = o.store(node, append(o.claims[node], &claimState{claim: c}))
	}
	state := o.claims[node][i]
	state.begun++
	return func() {
		o.mu.Lock()
		defer o.mu.Unlock()
		state.ended++
	}, err
}

// has reports whether a claim on a file matches.
func (o *lockOwners) has(node uint64, match func(claim) bool) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.ContainsFunc(o.claims[node], func(c *claimState) bool { return match(c.claim) })
}

// files returns the files that have claims.
func (o *lockOwners) files() []uint64 {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.Collect(maps.Keys(o.claims))
}

func (o *lockOwners) empty() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return len(o.claims) == 0
}

// withdraw calls unlock if an owner has claims on a file, and removes them if that succeeds. A claim remains if
// another thread had a lock request in progress meanwhile.
func (o *lockOwners) withdraw(node uint64, who lockOwner, unlock func() error) error {
	ended := map[*claimState]int{}
	o.mu.Lock()
	for _, c := range o.claims[node] {
		if c.Owner == who {
			ended[c] = c.ended
		}
	}
	o.mu.Unlock()
	if len(ended) == 0 {
		return nil
	}
	if err := unlock(); err != nil {
		return err
	}
	return o.remove(node, func(c *claimState) bool {
		n, is := ended[c]
		return is && c.begun == n
	})
}

func (o *lockOwners) remove(node uint64, match func(*claimState) bool) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.store(node, slices.DeleteFunc(o.claims[node], match))
}

// release returns the owners whose locks end with an open file. The caller unlocks them and then calls done.
//
// The kernel sends Release after close(2) has returned, and may have reused the owner's address by then. If another
// open file has a claim of the same owner, the locks end with that file instead.
func (o *lockOwners) release(node, handle uint64) (owners []lockOwner, done func()) {
	o.mu.Lock()
	defer o.mu.Unlock()
	own := func(c *claimState) bool { return c.Handle == handle }
	if !slices.ContainsFunc(o.claims[node], own) {
		return nil, func() {}
	}
	released := make(chan struct{})
	for _, c := range o.claims[node] {
		if !own(c) {
			continue
		}
		c.released = released
		inherits := func(next *claimState) bool { return next.Owner == c.Owner && next.released == nil }
		if !slices.ContainsFunc(o.claims[node], inherits) {
			owners = append(owners, c.Owner)
		}
	}
	return owners, func() {
		_ = o.remove(node, own) // a record that remains in the journal holds no lock
		close(released)
	}
}

// releases returns a channel for each release in progress on a file. A lock request must not overtake them.
func (o *lockOwners) releases(node uint64) (pending []chan struct{}) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, c := range o.claims[node] {
		if c.released != nil {
			pending = append(pending, c.released)
		}
	}
	return pending
}
