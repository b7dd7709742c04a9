package names

import (
	"maps"
	"slices"

	"ssi/cluster/iod"
	"ssi/internal/id"
)

// maxEntries limits record.entries, apart from those that are held.
const maxEntries = 2 * maxNames

// record is a node's knowledge of what the index has about it, and about which other nodes the index can be believed.
type record struct {
	clock   stamp
	entries map[string]*entry // the names that the index may have for this node
	dirty   map[string]bool   // the entries to compare with the kernel
	dropped stamp             // when an entry was last dropped for lack of room

	// The index has all names of this node from syncedIn on, unless a report has failed since synced.
	synced, lapsed stamp
	syncedIn       id.Epoch

	peers map[id.Node]peer
}

type entry struct {
	holds   int   // the operations that may be about to create the name
	touched stamp // when the name may last have appeared
	missed  stamp // when a listing last lacked it, which makes the index drop it
	indexed bool  // the index has confirmed it since
}

// peer says whether another node reports its names to the index. An earlier release does not, and a node can return
// to one without leaving the cluster. But such a node queries all others before it creates a name.
type peer struct {
	trusted iod.Session // in which it has said that it does; zero if it has not
	doubted stamp       // when it last sent a query without the index
}

// newRecord needs a stamp above all that earlier daemons of this node have used.
func newRecord(start stamp) *record {
	return &record{clock: start, entries: map[string]*entry{}, dirty: map[string]bool{}, peers: map[id.Node]peer{}}
}

func (r *record) tick() stamp {
	r.clock++
	return r.clock
}

func (r *record) touch(name string) *entry {
	e := r.entries[name]
	if e == nil {
		e = &entry{}
		r.entries[name] = e
	}
	e.touched = r.tick()
	return e
}

// hold keeps a name in listings, and prevents its removal from the index, until release.
func (r *record) hold(name string) { r.touch(name).holds++ }

func (r *record) release(name string) {
	r.touch(name).holds--
	r.check(name)
}

// appeared notes that the kernel has created a name, and reports whether the index may lack it.
func (r *record) appeared(name string) bool {
	if r.touch(name).indexed {
		return false
	}
	r.check(name)
	return true
}

// check has the next update compare a name with the kernel.
func (r *record) check(name string) {
	switch e := r.entries[name]; {
	case e == nil:
	case len(r.entries) > maxEntries && e.holds == 0:
		r.forget(name)
		r.dropped = r.tick()
		r.lapse()
	default:
		r.dirty[name] = true
	}
}

func (r *record) forget(name string) {
	delete(r.entries, name)
	delete(r.dirty, name)
}

// confirm notes that the index has added names under a stamp.
func (r *record) confirm(at stamp, names ...string) {
	for _, name := range names {
		if e := r.entries[name]; e != nil && e.missed < at {
			e.indexed = true
		}
	}
}

// takeDirty begins an update. The caller looks the names up in the kernel, and passes the result to update.
func (r *record) takeDirty() (names []string, began stamp) {
	names = slices.Collect(maps.Keys(r.dirty))
	clear(r.dirty)
	return names, r.tick()
}

// update returns the changes that the index needs, and their stamp. A name that was absent stays in the index if it
// may have appeared since began.
func (r *record) update(present, absent []string, began stamp) (add, remove []string, at stamp) {
	for _, name := range present {
		if e := r.entries[name]; e != nil && !e.indexed {
			add = append(add, name)
		}
	}
	for _, name := range absent {
		if e := r.entries[name]; e != nil && e.holds == 0 && e.touched < began {
			r.forget(name)
			remove = append(remove, name)
		}
	}
	return add, remove, r.tick()
}

// compare marks the differences from a list of the kernel's names, and returns those that the list lacks and that may
// have appeared since it began.
func (r *record) compare(list []string, began stamp) (recent []string) {
	listed := make(map[string]bool, len(list))
	for _, name := range list {
		if listed[name] = true; r.entries[name] == nil || !r.entries[name].indexed {
			r.appeared(name)
		}
	}
	for name, e := range r.entries {
		if listed[name] {
			continue
		}
		if e.holds > 0 || e.touched > began {
			recent = append(recent, name)
		}
		e.indexed, e.missed = false, r.tick()
		r.check(name)
	}
	return recent
}

// listing returns the Listing for a list of the kernel's names that was begun at began.
func (r *record) listing(list []string, began stamp) *Listing {
	list = slices.Concat(list, r.compare(list, began))
	if len(list) > maxNames || r.dropped > began {
		return &Listing{}
	}
	return &Listing{Stamp: uint64(began), Keys: encodeKeys(list...), Complete: true}
}

// lapse notes that the index may lack names of this node.
func (r *record) lapse() { r.lapsed = r.tick() }

// sync notes that the index of an epoch has fetched this node's listing after began, or has yet to be built.
func (r *record) sync(began stamp, in id.Epoch) { r.synced, r.syncedIn = began, in }

func (r *record) isSynced() bool { return r.synced > r.lapsed }

// vouches returns Answer.Indexed for a node that knows an epoch.
func (r *record) vouches(to id.Epoch) bool { return r.isSynced() && to >= r.syncedIn }

// doubt notes a query without the index.
func (r *record) doubt(n id.Node) { r.peers[n] = peer{doubted: r.tick()} }

// trust notes that a node has vouched for its names, in answer to a query that was sent after began.
func (r *record) trust(v iod.View, m iod.Member, began stamp) {
	if p := r.peers[m.Node]; p.doubted < began {
		r.peers[m.Node] = peer{iod.Session{Own: v.Own, Peer: m.Incarnation}, p.doubted}
	}
}

func (r *record) trusts(v iod.View, m iod.Member) bool {
	return r.peers[m.Node].trusted == iod.Session{Own: v.Own, Peer: m.Incarnation}
}
