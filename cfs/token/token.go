// Package token decides which nodes may cache a file: any number of readers, or one writer. Requests for a file are
// served in arrival order, so no node starves. Tokens that conflict with the first request are revoked.
//
// The package is deterministic and has no clock, lock or goroutine. The caller serialises calls, limits the requests
// per node, and delivers each node's events in order.
//
// A table never grants a token to a node with an outstanding revocation on the same file: the node's release may be in
// flight and would also release the new token. For the same reason, a node must follow two rules:
//
//   - It sends a release only when it downgrades its token. A revocation that requires no downgrade gets no reply.
//   - It does not release a token voluntarily while its own request for that file is pending.
//
// A node must also answer revocations while it waits for a token.
package token

import (
	"maps"
	"slices"
	"strconv"
	"time"

	"ssi/internal/id"
)

// Mode is what a token allows. A higher one includes the lower.
type Mode uint8

// The modes.
const (
	None Mode = iota
	Read
	Write
)

func (m Mode) String() string {
	if m > Write {
		return "mode " + strconv.Itoa(int(m))
	}
	return [...]string{"none", "read", "write"}[m]
}

// beside is the most that others may hold beside m.
func (m Mode) beside() Mode { return Write - min(m, Write) }

// Event is a message for a node: the answer to its request Tag, after which it holds Mode, or a revoke, which asks it
// to keep at most Mode.
type Event struct {
	Revoke bool
	Node   id.Node
	File   string
	Mode   Mode
	Tag    uint64
}

type holder struct {
	node id.Node
	mode Mode // never None
}

type request struct {
	node id.Node
	mode Mode
	tag  uint64
}

// held names the token of a node for a file.
type held struct {
	node id.Node
	file string
}

type revoke struct {
	keep  Mode
	since time.Time
}

// Table is the tokens of one file system. Most files have one holder and nothing else, so what waits is kept apart.
type Table struct {
	holders map[string][]holder
	queues  map[string][]request
	revokes map[held]revoke // outstanding: the node holds more than keep
	counts  map[id.Node]int
}

// New returns a table in which nobody holds anything.
func New() *Table {
	return &Table{
		holders: map[string][]holder{},
		queues:  map[string][]request{},
		revokes: map[held]revoke{},
		counts:  map[id.Node]int{},
	}
}

// Acquire queues a request, an upgrade like any other. Its grant is among the events of this call or of a later one,
// and may be followed by its revoke at once.
func (t *Table) Acquire(node id.Node, file string, mode Mode, tag uint64, now time.Time) []Event {
	t.queues[file] = append(t.queues[file], request{node, mode, tag})
	return t.serve(nil, file, now)
}

// TryAcquire grants only if the node holds nothing of the file, nobody waits for it and nothing conflicts.
func (t *Table) TryAcquire(node id.Node, file string, mode Mode) bool {
	if t.Held(node, file) != None || len(t.queues[file]) > 0 || t.conflicts(node, file, mode) {
		return false
	}
	t.set(node, file, mode)
	return true
}

// Release lowers what a node holds to keep, asked or not. It never raises it.
func (t *Table) Release(node id.Node, file string, keep Mode, now time.Time) []Event {
	if keep >= t.Held(node, file) {
		return nil
	}
	t.set(node, file, keep)
	if r, ok := t.revokes[held{node, file}]; ok && keep <= r.keep {
		delete(t.revokes, held{node, file})
	}
	return t.serve(nil, file, now)
}

// Recall asks all holders of a file to give it up, for nobody.
func (t *Table) Recall(file string, now time.Time) []Event {
	var events []Event
	for _, h := range t.holders[file] {
		events = t.ask(events, h.node, file, None, now)
	}
	return events
}

// Written is the files that have a writer, in no order.
func (t *Table) Written() (files []string) {
	for file, all := range t.holders {
		if all[0].mode == Write {
			files = append(files, file)
		}
	}
	return files
}

// Demote asks the writer of a file, if it has one, to become a reader, for nobody.
func (t *Table) Demote(file string, now time.Time) []Event {
	if all := t.holders[file]; len(all) > 0 && all[0].mode == Write {
		return t.ask(nil, all[0].node, file, Read, now)
	}
	return nil
}

// Remove forgets a file that is gone. Each waiter gets a grant of None.
func (t *Table) Remove(file string) []Event {
	for _, h := range slices.Clone(t.holders[file]) {
		t.set(h.node, file, None)
		delete(t.revokes, held{h.node, file})
	}
	var events []Event
	for _, r := range t.queues[file] {
		events = append(events, Event{Node: r.node, File: file, Tag: r.tag})
	}
	delete(t.queues, file)
	return events
}

// Reclaim replaces all that a node holds by its claims, after a new connection, and forgets its requests and revokes.
// Revokes that waiters still need are sent anew and keep their first time, so that connecting again and again gains
// no time. If a claim conflicts with another holder, nothing changes and ok is false.
func (t *Table) Reclaim(node id.Node, claims map[string]Mode, now time.Time) (events []Event, ok bool) {
	for file, mode := range claims {
		if t.conflicts(node, file, mode) {
			return nil, false
		}
	}
	first := map[held]time.Time{}
	for h, r := range t.revokes {
		if h.node == node {
			first[h] = r.since
			delete(t.revokes, h)
		}
	}
	for file := range t.holders {
		if t.counts[node] == 0 {
			break
		}
		t.set(node, file, None)
	}
	for file, mode := range claims {
		t.set(node, file, mode)
	}
	events = t.Cancel(node, now)
	for h, since := range first {
		if r, ok := t.revokes[h]; ok {
			t.revokes[h] = revoke{r.keep, since}
		}
	}
	return events, true
}

// Cancel forgets the requests of a node whose connection has ended. Its tokens stay.
func (t *Table) Cancel(node id.Node, now time.Time) []Event {
	var events []Event
	for _, file := range slices.Sorted(maps.Keys(t.queues)) {
		t.queues[file] = slices.DeleteFunc(t.queues[file], func(r request) bool { return r.node == node })
		events = t.serve(events, file, now)
	}
	return events
}

// Drop forgets a node that is dead.
func (t *Table) Drop(node id.Node, now time.Time) []Event {
	events, _ := t.Reclaim(node, nil, now) // no claim, no conflict
	return events
}

// Held is what a node holds of a file.
func (t *Table) Held(node id.Node, file string) Mode {
	for _, h := range t.holders[file] {
		if h.node == node {
			return h.mode
		}
	}
	return None
}

// Holders is who holds a file, in a map that is the caller's.
func (t *Table) Holders(file string) map[id.Node]Mode {
	all := map[id.Node]Mode{}
	for _, h := range t.holders[file] {
		all[h.node] = h.mode
	}
	return all
}

// Busy reports whether a file has holders or waiters.
func (t *Table) Busy(file string) bool { return len(t.holders[file]) > 0 || len(t.queues[file]) > 0 }

// Overdue is the nodes, in order, that have a revoke outstanding which was first sent before a time.
func (t *Table) Overdue(before time.Time) []id.Node {
	var nodes []id.Node
	for h, r := range t.revokes {
		if r.since.Before(before) {
			nodes = append(nodes, h.node)
		}
	}
	slices.Sort(nodes)
	return slices.Compact(nodes)
}

// Count is how many tokens a node holds.
func (t *Table) Count(node id.Node) int { return t.counts[node] }

// serve grants from the head of a file's queue as far as it can, and revokes for the first request that must wait.
func (t *Table) serve(events []Event, file string, now time.Time) []Event {
	for queue := t.queues[file]; len(queue) > 0; queue = queue[1:] {
		r := queue[0]
		_, wait := t.revokes[held{r.node, file}]
		for _, h := range t.holders[file] {
			if h.node != r.node && h.mode > r.mode.beside() {
				wait = true
				events = t.ask(events, h.node, file, r.mode.beside(), now)
			}
		}
		if wait {
			t.queues[file] = queue
			return events
		}
		mode := max(r.mode, t.Held(r.node, file))
		t.set(r.node, file, mode)
		events = append(events, Event{Node: r.node, File: file, Mode: mode, Tag: r.tag})
	}
	delete(t.queues, file)
	return events
}

// ask sends a revoke, unless one for as little is outstanding.
func (t *Table) ask(events []Event, node id.Node, file string, keep Mode, now time.Time) []Event {
	if r, ok := t.revokes[held{node, file}]; ok {
		if r.keep <= keep {
			return events
		}
		now = r.since
	}
	t.revokes[held{node, file}] = revoke{keep, now}
	return append(events, Event{Revoke: true, Node: node, File: file, Mode: keep})
}

func (t *Table) conflicts(node id.Node, file string, mode Mode) bool {
	inWay := func(h holder) bool { return h.node != node && h.mode > mode.beside() }
	return slices.ContainsFunc(t.holders[file], inWay)
}

// set notes what a node holds.
func (t *Table) set(node id.Node, file string, mode Mode) {
	all := t.holders[file]
	i := slices.IndexFunc(all, func(h holder) bool { return h.node == node })
	switch {
	case i >= 0 && mode != None:
		all[i].mode = mode
	case mode != None:
		t.holders[file] = append(all, holder{node, mode})
		t.counts[node]++
	case i >= 0 && len(all) > 1:
		t.holders[file] = slices.Delete(all, i, i+1)
		t.counts[node]--
	case i >= 0:
		delete(t.holders, file)
		t.counts[node]--
	}
}
