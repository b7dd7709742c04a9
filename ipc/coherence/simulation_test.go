package coherence

import (
	"encoding/binary"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"ssi/internal/id"
)

var seed = flag.Uint64("seed", 0, "replay one schedule")

const simPages, simHome = 4, id.Node(1)

// world is some nodes, what is on its way between them, and what one memory would hold.
type world struct {
	*testing.T
	rand    *rand.Rand
	nodes   []*node // by number; 0 is none
	queues  map[[2]id.Node][]Message
	truth   [simPages]uint64
	mayLose [simPages]bool
	writes  uint64
	calm    bool // nothing fails any more
}

// node is a Memory that checks how it is used.
type node struct {
	w        *world
	id       id.Node
	party    Party // nil: it takes no part
	joining  bool
	size     uint64
	data     map[Page]uint64
	writable map[Page]bool // as a page table has it
	waits    map[Page]Access
	resizes  int
}

func (n *node) Send(to id.Node, m Message) {
	k := [2]id.Node{n.id, to}
	n.w.queues[k] = append(n.w.queues[k], m)
}

func (n *node) Stop(p Page, has Access) bool {
	if !n.w.calm && n.w.rand.IntN(3) == 0 {
		return false
	}
	if has == Write {
		delete(n.writable, p)
	}
	return true
}

// fails has a page be refused from time to time.
func (n *node) fails(p Page) bool {
	if n.w.calm || n.w.rand.IntN(200) != 0 {
		return false
	}
	n.w.mayLose[p] = true
	return true
}

func (n *node) Get(p Page) ([]byte, bool) {
	if n.writable[p] {
		n.w.Fatalf("node %d copies page %d, which its programs can write", n.id, p)
	}
	if n.fails(p) {
		return nil, false
	}
	return binary.BigEndian.AppendUint64(nil, n.data[p]), true
}

func (n *node) Leaves(p Page) bool { return !n.fails(p) }

func (n *node) Put(p Page, data []byte) bool {
	if n.fails(p) {
		return false
	}
	if p < Pages(n.size) {
		n.data[p] = binary.BigEndian.Uint64(data)
	}
	return true
}

func (n *node) Drop(p Page) { delete(n.data, p); delete(n.writable, p) }

func (n *node) Truncate(size uint64) {
	n.size = size
	for p := Pages(size); p < simPages; p++ {
		if n.Drop(p); n.id == simHome {
			n.w.truth[p] = 0
		}
	}
}

func (n *node) Arrived(p Page, ok bool) {
	if !ok && !n.w.mayLose[p] {
		n.w.Fatalf("node %d is refused page %d, which nobody has lost", n.id, p)
	}
	if !ok && n.party.Access(p) != None {
		n.w.Fatalf("node %d is refused page %d, and has a copy that would never give SIGBUS", n.id, p)
	}
	a, waits := n.waits[p]
	if !waits {
		n.w.Fatalf("node %d gets page %d unasked", n.id, p)
	}
	if delete(n.waits, p); ok {
		if n.party.Access(p) < a {
			n.w.Fatalf("node %d gets less of page %d than it has asked for", n.id, p)
		}
		n.use(p, a)
	}
}

func (n *node) Resized() { n.resizes-- }

// use reads or writes a page to which the node has that access.
func (n *node) use(p Page, a Access) {
	w := n.w
	if p >= Pages(n.size) {
		return
	}
	if n.data[p] != w.truth[p] && !w.cutting(p) {
		w.Fatalf("node %d reads %d in page %d, the last write was %d", n.id, n.data[p], p, w.truth[p])
	}
	if a == Write {
		w.writes++
		n.data[p], w.truth[p], n.writable[p] = w.writes, w.writes, true
	}
}

// cutting reports whether some nodes have cut a page off, and others not yet.
func (w *world) cutting(p Page) bool {
	r := w.home().resizes
	return len(r) > 0 && p >= Pages(r[0].size)
}

func (w *world) home() *Home { return w.nodes[simHome].party.(*Home) }

func (n *node) touch(p Page, a Access) {
	if n.party.Access(p) >= a {
		n.use(p, a)
	} else if _, waits := n.waits[p]; !waits {
		n.waits[p] = a
		n.party.Want(p, a)
	}
}

func (n *node) reset() {
	*n = node{w: n.w, id: n.id, data: map[Page]uint64{}, writable: map[Page]bool{}, waits: map[Page]Access{}}
}

// deliver passes on the first message of one of the queues.
func (w *world) deliver() bool {
	ways := slices.SortedFunc(maps.Keys(w.queues), func(a, b [2]id.Node) int { return slices.Compare(a[:], b[:]) })
	if len(ways) == 0 {
		return false
	}
	k := ways[w.rand.IntN(len(ways))]
	m, to := w.queues[k][0], w.nodes[k[1]]
	if w.queues[k] = w.queues[k][1:]; len(w.queues[k]) == 0 {
		delete(w.queues, k)
	}
	if m.Kind == Joined {
		to.party, to.joining, to.size = NewMember(simHome, to), false, m.N
	} else if to.party != nil {
		to.party.Receive(k[0], m)
	}
	return true
}

func (w *world) kill(n *node) {
	for p, e := range w.home().pages {
		w.mayLose[p] = w.mayLose[p] || e.writer == n.id
	}
	delete(w.queues, [2]id.Node{n.id, simHome})
	delete(w.queues, [2]id.Node{simHome, n.id})
	n.reset()
	w.home().Down(n.id)
}

func (w *world) step() {
	n, p := w.nodes[1+w.rand.IntN(len(w.nodes)-1)], Page(w.rand.IntN(simPages))
	member, _ := n.party.(*Member)
	switch what := w.rand.IntN(1000); {
	case what < 500:
		w.deliver()
	case what < 502 && n.id != simHome:
		w.kill(n)
	case n.party == nil:
		if !n.joining {
			n.joining = true
			n.Send(simHome, Message{Kind: Join})
		}
	case what < 850:
		n.touch(p, Read+Access(w.rand.IntN(2)))
	case what < 950:
		n.party.Retry()
	case what < 965:
		n.resizes++
		n.party.Resize(uint64(min(w.rand.IntN(2*simPages), simPages))*PageSize, what%2 == 0)
	case member == nil:
	case what < 970:
		member.Distrust()
	default:
		w.evict(n, member)
	}
}

func (w *world) evict(n *node, m *Member) {
	for _, p := range m.Has() {
		m.Evict(p)
	}
	if n.resizes == 0 && m.Leave() {
		n.reset()
	}
}

// check fails if a page has a writer and another user.
func (w *world) check() {
	for p := range Page(simPages) {
		users, writers := 0, 0
		for _, n := range w.nodes[1:] {
			if n.party != nil && n.party.Access(p) != None {
				users++
			}
			if n.party != nil && n.party.Access(p) == Write {
				writers++
			} else if n.writable[p] {
				w.Fatalf("programs of node %d can write page %d without the right", n.id, p)
			}
		}
		if writers > 0 && users > 1 {
			w.Fatalf("page %d has %d writers among %d users", p, writers, users)
		}
	}
}

// settle lets all happen that is under way; then nobody may wait.
func (w *world) settle() {
	for busy, rounds := true, 0; busy; rounds++ {
		for _, n := range w.nodes[1:] {
			if n.party != nil {
				n.party.Retry()
			}
		}
		if busy = w.deliver(); rounds > 10000 {
			w.Fatal("the messages do not end")
		}
		w.check()
	}
	for _, n := range w.nodes[1:] {
		if len(n.waits) > 0 || n.resizes > 0 || n.joining || n.party != nil && n.size != w.home().size {
			w.Fatalf("node %d is left with %+v", n.id, n)
		}
	}
}

func simulate(t *testing.T, seed uint64) (writes uint64) {
	w := &world{T: t, rand: rand.New(rand.NewPCG(seed, 0)), queues: map[[2]id.Node][]Message{}}
	for i := range 3 + id.Node(seed%3) {
		w.nodes = append(w.nodes, &node{w: w, id: i})
		w.nodes[i].reset()
	}
	home := w.nodes[simHome]
	home.size = simPages * PageSize
	home.party = NewHome(home, home.size, nil)
	for range 1000 {
		w.step()
		w.check()
	}
	w.calm = true
	w.settle()
	for _, n := range w.nodes[2:] {
		if m, is := n.party.(*Member); is {
			w.evict(n, m)
		}
	}
	w.settle()
	for p := range Page(simPages) {
		home.touch(p, Write)
	}
	if h := w.home(); len(h.members) > 0 || len(h.pages) != h.Lost() || h.Alone() != (h.Lost() == 0) {
		t.Fatalf("all have left, and the home has %+v", h)
	}
	return w.writes
}

// Under delays, deaths, memories that are full or fail, and changes of the size, every read sees the last write, every request is
// answered, and only pages of the dead are lost.
func TestSimulation(t *testing.T) {
	first, last, writes := uint64(1), uint64(300), uint64(0)
	if *seed != 0 {
		first, last = *seed, *seed
	}
	for s := first; s <= last && !t.Failed(); s++ {
		t.Run(fmt.Sprint("seed=", s), func(t *testing.T) { writes += simulate(t, s) })
	}
	if writes < 10*(last-first) {
		t.Errorf("only %d writes were made", writes)
	}
}

// A page that two nodes fight for does not keep a third one waiting.
func TestRequestsAreServedInOrder(t *testing.T) {
	w := &world{T: t, queues: map[[2]id.Node][]Message{}, calm: true}
	home := &node{w: w, id: simHome}
	home.reset()
	h := NewHome(home, 1<<50, nil)
	for n := id.Node(2); n <= 4; n++ {
		h.Receive(n, Message{Kind: Join})
		h.Receive(n, Message{Kind: Want, N: 1 << 30, Access: Write})
	}
	for _, n := range []id.Node{2, 3, 4, 2, 3} {
		if e := h.pages[1<<30]; e.writer != n || len(h.pages) != 1 {
			t.Fatalf("it is the turn of node %d: %+v of %d entries", n, e, len(h.pages))
		}
		h.Receive(n, Message{Kind: Yield, N: 1 << 30, Access: Write})
		h.Receive(n, Message{Kind: Want, N: 1 << 30, Access: Write})
	}
}
