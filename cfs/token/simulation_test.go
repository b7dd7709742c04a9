package token

import (
	"flag"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"ssi/internal/id"
	"ssi/internal/testkit"
)

var seedFlag = flag.Uint64("seed", 0, "replay only the schedule with this seed")

// Each file holds a counter. Clients read and increase it in their caches, and every access must find what the one
// plain file has.

// write is a value on its way to the disk. The client keeps it, as in a journal; the number makes it count once.
type write struct {
	number, value int
	file          string
}

// message goes to the server: an acquire if it has a tag, the first of a connection if it has claims, else a release.
type message struct {
	file   string
	mode   Mode
	tag    uint64
	claims map[string]Mode
	writes []write
}

type answer struct {
	Event
	value int
}

type client struct {
	node            id.Node
	dead, connected bool
	holds, wants    map[string]Mode
	cache           map[string]int
	dirty           map[string]bool
	written         []write
	up              []message
	down            []answer

	// At the server.
	applied int
	awaited bool // by a new server, which grants nothing meanwhile
}

type simulation struct {
	t           *testing.T
	seed        uint64
	rand        *rand.Rand
	now         int
	tags        uint64
	files       []string
	clients     []*client
	table       *Table
	disk, plain map[string]int
	order       map[string][]request // requests as they arrived
	asked       map[held]Mode        // revokes that are not met
	trace       []Event
	accesses    int
}

func newSimulation(t *testing.T, seed uint64) *simulation {
	s := &simulation{t: t, seed: seed, rand: rand.New(rand.NewPCG(seed, 0)), files: []string{"a", "b", "c"}[:1+seed%3],
		disk: map[string]int{}, plain: map[string]int{}}
	for n := range 2 + seed/3%3 {
		s.clients = append(s.clients, &client{node: id.Node(n + 1)})
		s.clients[n].forget()
	}
	s.restartServer(nil)
	return s
}

func (s *simulation) fail(format string, args ...any) {
	s.t.Helper()
	s.t.Fatalf("-seed %d, step %d: "+format, append([]any{s.seed, s.now}, args...)...)
}

func (c *client) forget() {
	c.holds, c.wants, c.cache, c.dirty = map[string]Mode{}, map[string]Mode{}, map[string]int{}, map[string]bool{}
	c.written = c.written[:c.applied]
}

// access reads or increases a file, or asks for the token to do so.
func (s *simulation) access(c *client, file string, mode Mode) {
	if c.holds[file] < mode {
		if c.wants[file] == None {
			c.wants[file] = mode
			s.acquire(c, file)
		}
		return
	}
	s.accesses++
	if c.cache[file] != s.plain[file] {
		s.fail("node %d finds %d in %s, which has %d", c.node, c.cache[file], file, s.plain[file])
	}
	if mode == Write {
		c.cache[file]++
		s.plain[file]++
		c.dirty[file] = true
	}
}

func (s *simulation) acquire(c *client, file string) {
	s.tags++
	c.send(message{file: file, mode: c.wants[file], tag: s.tags})
}

func (c *client) send(m message) {
	if c.connected {
		m.writes = slices.Clip(c.written)
		c.up = append(c.up, m)
	}
}

func (c *client) release(file string, keep Mode) {
	if keep >= c.holds[file] {
		return
	}
	if c.dirty[file] {
		c.written = append(c.written, write{len(c.written) + 1, c.cache[file], file})
	}
	c.holds[file], c.dirty[file] = keep, false
	c.send(message{file: file, mode: keep})
}

func (s *simulation) connect(c *client) {
	c.dead, c.connected = false, true
	c.send(message{claims: maps.Clone(c.holds)})
	for _, file := range s.files {
		if c.wants[file] != None {
			s.acquire(c, file)
		}
	}
}

// receive has a client take its next message, if it has one.
func (s *simulation) receive(c *client) bool {
	if len(c.down) == 0 {
		return false
	}
	a := c.down[0]
	c.down = c.down[1:]
	if a.Revoke {
		c.release(a.File, a.Mode)
		return true
	}
	if c.holds[a.File] == None {
		c.cache[a.File] = a.value
	}
	mode := c.wants[a.File]
	if mode == None || a.Mode < mode {
		s.fail("node %d wants %v and gets %+v", c.node, mode, a)
	}
	c.holds[a.File], c.wants[a.File] = a.Mode, None
	s.access(c, a.File, mode)
	return true
}

func (s *simulation) recovering() bool {
	return slices.ContainsFunc(s.clients, func(c *client) bool { return c.awaited })
}

// serve has the server take the next message of a client, if it can.
func (s *simulation) serve(c *client) bool {
	if len(c.up) == 0 || c.up[0].claims == nil && s.recovering() {
		return false
	}
	m := c.up[0]
	c.up = c.up[1:]
	for _, w := range m.writes[min(c.applied, len(m.writes)):] {
		s.disk[w.file], c.applied = w.value, w.number
	}
	switch {
	case m.claims != nil:
		s.forgetRevokes(c)
		events, ok := s.table.Reclaim(c.node, m.claims, at(s.now))
		if !ok {
			s.fail("the claims %v of node %d are refused", m.claims, c.node)
		}
		c.awaited = false
		s.deliver(events)
	case m.tag != 0 && m.tag%4 == 0 && s.table.TryAcquire(c.node, m.file, m.mode):
		s.order[m.file] = append(s.order[m.file], request{c.node, m.mode, m.tag})
		s.deliver([]Event{{Node: c.node, File: m.file, Mode: m.mode, Tag: m.tag}})
	case m.tag != 0:
		s.order[m.file] = append(s.order[m.file], request{c.node, m.mode, m.tag})
		s.deliver(s.table.Acquire(c.node, m.file, m.mode, m.tag, at(s.now)))
	default:
		if m.mode <= s.asked[held{c.node, m.file}] {
			delete(s.asked, held{c.node, m.file})
		}
		s.deliver(s.table.Release(c.node, m.file, m.mode, at(s.now)))
	}
	return true
}

func (s *simulation) forgetRevokes(c *client) {
	maps.DeleteFunc(s.asked, func(h held, _ Mode) bool { return h.node == c.node })
}

func (s *simulation) deliver(events []Event) {
	s.trace = append(s.trace, events...)
	for _, e := range events {
		keep, outstanding := s.asked[held{e.Node, e.File}]
		switch first := s.order[e.File]; {
		case outstanding && (!e.Revoke || e.Mode >= keep):
			s.fail("%+v, and a revoke to %v is outstanding", e, keep)
		case e.Revoke:
			s.asked[held{e.Node, e.File}] = e.Mode
		case len(first) == 0 || first[0].tag != e.Tag:
			s.fail("%+v is out of turn: %v", e, first)
		default:
			s.order[e.File] = first[1:]
		}
		// The server sends nothing on a connection before it has its claims.
		if c := s.clients[e.Node-1]; c.connected && (len(c.up) == 0 || c.up[0].claims == nil) {
			c.down = append(c.down, answer{e, s.disk[e.File]})
		}
	}
}

func (s *simulation) cut(c *client) {
	c.connected, c.up, c.down = false, nil, nil
	for file, requests := range s.order {
		s.order[file] = slices.DeleteFunc(requests, func(r request) bool { return r.node == c.node })
	}
	s.deliver(s.table.Cancel(c.node, at(s.now)))
}

// crash loses what the disk does not have of a client, and no more.
func (s *simulation) crash(c *client) {
	for _, file := range s.files {
		if c.dirty[file] || slices.ContainsFunc(c.written[c.applied:], func(w write) bool { return w.file == file }) {
			s.plain[file] = s.disk[file]
		}
	}
	c.forget()
	c.dead = true
	s.cut(c)
}

func (s *simulation) restartServer(*client) {
	s.table, s.order, s.asked = New(), map[string][]request{}, map[held]Mode{}
	for _, c := range s.clients {
		c.connected, c.up, c.down, c.awaited = false, nil, nil, true
	}
}

func (s *simulation) drop(c *client) {
	c.awaited = false
	s.forgetRevokes(c)
	s.deliver(s.table.Drop(c.node, at(s.now)))
}

func (s *simulation) faults() []func(*client) {
	return []func(*client){s.cut, s.crash, s.restartServer}
}

func (s *simulation) someone() *client { return s.clients[s.rand.IntN(len(s.clients))] }

func (s *simulation) step() {
	s.now++
	c, file := s.someone(), s.files[s.rand.IntN(len(s.files))]
	switch n := s.rand.IntN(100); {
	case c.dead && n < 10:
		s.drop(c)
	case !c.connected && n < 40:
		s.connect(c)
	case c.dead:
	case n < 35:
		s.serve(c)
	case n < 65:
		s.receive(c)
	case n < 70 && c.wants[file] == None:
		c.release(file, Mode(n%2))
	case n == 70:
		s.deliver(s.table.Recall(file, at(s.now)))
	default:
		s.access(c, file, Read+Mode(n%2))
	}
	for _, file := range s.files {
		all := s.table.Holders(file)
		for _, c := range s.clients {
			if all[c.node] == Write && len(all) > 1 || !c.awaited && c.holds[file] > all[c.node] {
				s.fail("node %d has %v of %s; the table has %v", c.node, c.holds[file], file, all)
			}
		}
	}
}

// settle delivers all messages. The dead are dropped only if they hold up a recovery or owe an answer.
func (s *simulation) settle() {
	for rounds, busy := 0, true; busy; rounds++ {
		if busy = false; rounds > 10_000 {
			s.fail("the messages do not end")
		}
		for _, c := range s.clients {
			switch {
			case c.dead && (c.awaited || slices.Contains(s.table.Overdue(at(s.now+1)), c.node)):
				s.drop(c)
			case !c.dead && !c.connected:
				s.connect(c)
			case !s.serve(c) && !s.receive(c):
				continue
			}
			busy = true
		}
	}
}

// finish checks that nobody waits for ever, that the disk gets all, and that the table forgets all.
func (s *simulation) finish() {
	s.settle()
	for _, c := range s.clients {
		tokens := 0
		for _, file := range s.files {
			if c.wants[file] != None {
				s.fail("node %d waits for %s for ever: %+v", c.node, file, s.table)
			}
			tokens += int(min(s.table.Held(c.node, file), 1))
			c.release(file, None)
		}
		if tokens != s.table.Count(c.node) {
			s.fail("node %d has %d tokens, and a count of %d", c.node, tokens, s.table.Count(c.node))
		}
		if c.dead {
			s.drop(c)
		}
	}
	s.settle()
	for _, file := range s.files {
		if s.disk[file] != s.plain[file] {
			s.fail("%s has %d on the disk, want %d", file, s.disk[file], s.plain[file])
		}
	}
	if len(s.table.holders)+len(s.table.queues)+len(s.table.revokes) > 0 {
		s.fail("something is left: %+v", s.table)
	}
}

// seeds is the first n seeds, or the one to replay.
func seeds(n int) []uint64 {
	if *seedFlag != 0 {
		return []uint64{*seedFlag}
	}
	if testkit.Race { // it has nothing to find here
		n /= 5
	}
	var all []uint64
	for i := range n {
		all = append(all, uint64(i+1))
	}
	return all
}

func chaos(t *testing.T, seed uint64) *simulation {
	s := newSimulation(t, seed)
	for range 1500 {
		if s.step(); s.rand.IntN(60) == 0 {
			s.faults()[s.rand.IntN(3)](s.someone())
		}
	}
	s.finish()
	return s
}

func TestSimulation(t *testing.T) {
	for _, seed := range seeds(250) {
		if s := chaos(t, seed); s.accesses < 20 {
			s.fail("only %d accesses were made", s.accesses)
		}
	}
}

func TestSimulationWithAFaultAtEveryStep(t *testing.T) {
	const steps = 120
	for _, seed := range seeds(10) {
		for n := range 3 * steps {
			s := newSimulation(t, seed)
			for i := range steps + 30 {
				if s.step(); i == n/3 {
					s.faults()[n%3](s.someone())
				}
			}
			s.finish()
		}
	}
}

func TestSameCallsSameEvents(t *testing.T) {
	for _, seed := range seeds(30) {
		if !slices.Equal(chaos(t, seed).trace, chaos(t, seed).trace) {
			t.Fatalf("-seed %d gives two histories", seed)
		}
	}
}
