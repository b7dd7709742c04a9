package coherence

import (
	"maps"
	"slices"

	"ssi/internal/id"
)

// self stands for the home among the nodes.
const self id.Node = 0

// Home is the directory of an object, and the home's own part in it.
type Home struct {
	memory  Memory
	size    uint64
	members nodes
	pages   map[Page]*entry // but those that only the home has
	stalled map[Page]bool   // by Memory.Stop
	lost    int
	resizes []resize // the first is under way; no page is served meanwhile
	unsized nodes    // have not answered Size
}

// entry is the state of a page.
type entry struct {
	writer   id.Node // self: the home has its data
	readers  nodes   // may have a copy
	recalled nodes   // have not answered Recall
	keep     Access  // what these may
	lost     bool
	queue    []request
}

type request struct {
	from   id.Node
	access Access
}

type resize struct {
	from id.Node
	size uint64
	grow bool
	told bool // the members were
}

// nodes is a set.
type nodes []id.Node

func (s *nodes) add(n id.Node) {
	if !slices.Contains(*s, n) {
		*s = append(*s, n)
	}
}

func (s *nodes) remove(n id.Node) { *s = slices.DeleteFunc(*s, func(m id.Node) bool { return m == n }) }

// NewHome has all pages but those that are lost.
func NewHome(memory Memory, size uint64, lost []Page) *Home {
	h := &Home{memory: memory, size: size, pages: map[Page]*entry{}, stalled: map[Page]bool{}, lost: len(lost)}
	for _, p := range lost {
		h.pages[p] = &entry{lost: true}
	}
	return h
}

// Members is the other nodes that take part.
func (h *Home) Members() []id.Node { return slices.Sorted(slices.Values(h.members)) }

// Lost is how many pages are.
func (h *Home) Lost() int { return h.lost }

// Alone reports whether the home has all pages and no members: it needs no directory then.
func (h *Home) Alone() bool { return len(h.members)+len(h.pages) == 0 }

// Access implements Party.
func (h *Home) Access(p Page) Access {
	switch e := h.pages[p]; {
	case e == nil:
		return Write
	case e.lost || e.writer != self:
		return None
	case len(e.readers) > 0:
		return Read
	}
	return Write
}

// Want implements Party.
func (h *Home) Want(p Page, a Access) { h.want(self, p, a) }

// Resize implements Party.
func (h *Home) Resize(size uint64, grow bool) { h.resize(resize{from: self, size: size, grow: grow}) }

// Receive implements Party.
func (h *Home) Receive(from id.Node, m Message) {
	if m.Kind != Join && !slices.Contains(h.members, from) {
		return
	}
	switch p := Page(m.N); m.Kind {
	case Join:
		h.members.add(from)
		size := h.size
		if len(h.resizes) > 0 {
			size = h.resizes[0].size
		}
		h.memory.Send(from, Message{Kind: Joined, N: size})
	case Leave:
		h.Down(from)
	case Want:
		h.want(from, p, m.Access)
	case Yield, Return, Lose:
		e := h.pages[p]
		if e == nil {
			return
		}
		if e.writer == from && (m.Kind != Yield || m.Access == Write) {
			if e.writer = self; m.Kind == Lose || !h.memory.Put(p, m.Data) {
				h.lose(e)
			}
		}
		if m.Kind == Yield {
			if e.recalled.remove(from); e.keep == None {
				e.readers.remove(from)
			}
		}
		h.serve(p)
	case Resize, Grow:
		h.resize(resize{from: from, size: m.N, grow: m.Kind == Grow})
	case Sized:
		h.unsized.remove(from)
		h.endResizes()
	}
}

// Down takes a node out that has left, or is dead.
func (h *Home) Down(n id.Node) {
	if !slices.Contains(h.members, n) {
		return
	}
	h.members.remove(n)
	h.unsized.remove(n)
	for i := range h.resizes {
		if h.resizes[i].from == n {
			h.resizes[i].from = id.MaxNode + 1 // it is done all the same, and nobody is told
		}
	}
	for _, e := range h.pages {
		e.readers.remove(n)
		e.recalled.remove(n)
		e.queue = slices.DeleteFunc(e.queue, func(r request) bool { return r.from == n })
		if e.writer == n {
			h.lose(e)
		}
	}
	h.endResizes()
	h.serveAll()
}

// Retry implements Party.
func (h *Home) Retry() {
	for _, p := range slices.Sorted(maps.Keys(h.stalled)) {
		h.serve(p)
	}
}

func (h *Home) lose(e *entry) {
	e.writer, e.lost = self, true
	h.lost++
}

func (h *Home) want(from id.Node, p Page, a Access) {
	e := h.pages[p]
	if e == nil {
		e = &entry{}
		h.pages[p] = e
	}
	if !slices.ContainsFunc(e.queue, func(r request) bool { return r.from == from }) {
		e.queue = append(e.queue, request{from, a})
	}
	h.serve(p)
}

func (h *Home) serveAll() {
	for _, p := range slices.Sorted(maps.Keys(h.pages)) {
		h.serve(p)
	}
}

// serve answers the requests for a page, until one must wait.
func (h *Home) serve(p Page) {
	delete(h.stalled, p)
	e := h.pages[p]
	if e == nil || len(h.resizes) > 0 {
		return
	}
	for len(e.queue) > 0 && len(e.recalled) == 0 && !h.recall(p, e, e.queue[0]) {
		if !h.grant(p, e, e.queue[0]) {
			h.stalled[p] = true
			return
		}
		e.queue = e.queue[1:]
	}
	if !e.lost && e.writer == self && len(e.queue)+len(e.readers)+len(e.recalled) == 0 {
		delete(h.pages, p)
	}
}

// recall asks the members that are in the way of a request, and reports whether there are any. A reader counts as one
// until it has answered.
func (h *Home) recall(p Page, e *entry, r request) bool {
	e.keep = None
	switch {
	case e.lost:
	case e.writer != self:
		if e.recalled.add(e.writer); r.access == Read {
			e.keep = Read
			e.readers.add(e.writer)
		}
	case r.access == Write:
		e.recalled = slices.Clone(e.readers)
		e.recalled.remove(r.from)
	}
	for _, n := range e.recalled {
		h.memory.Send(n, Message{Kind: Recall, N: uint64(p), Access: e.keep})
	}
	return len(e.recalled) > 0
}

// grant answers a request that no member is in the way of, unless the home itself still is.
func (h *Home) grant(p Page, e *entry, r request) bool {
	if r.from == self {
		h.memory.Arrived(p, !e.lost)
		return true
	}
	m := Message{Kind: Grant, N: uint64(p)}
	if !e.lost {
		if has := h.Access(p); (has == Write || r.access == Write) && !h.memory.Stop(p, has) {
			return false
		}
		switch data, ok := h.memory.Get(p); {
		case ok && r.access != Write:
			m.Access, m.Data = r.access, data
			e.readers.add(r.from)
		case ok && h.memory.Leaves(p):
			m.Access, m.Data, e.writer, e.readers = Write, data, r.from, nil
			h.memory.Drop(p)
		}
	}
	h.memory.Send(r.from, m)
	return true
}

func (h *Home) resize(r resize) {
	if h.resizes = append(h.resizes, r); len(h.resizes) == 1 {
		h.beginResize()
		h.endResizes()
	}
}

// beginResize tells the members. The home grows first and is cut last, so that it has room for all that they return.
func (h *Home) beginResize() {
	r := &h.resizes[0]
	if r.grow {
		r.size = max(r.size, h.size)
	}
	if r.size == h.size {
		return
	}
	if r.size > h.size {
		h.size = r.size
		h.memory.Truncate(r.size)
	}
	h.unsized, r.told = slices.Clone(h.members), true
	for _, n := range h.members {
		h.memory.Send(n, Message{Kind: Size, N: r.size})
	}
}

// endResizes completes those that all members have answered, and serves the pages after the last.
func (h *Home) endResizes() {
	for len(h.resizes) > 0 && len(h.unsized) == 0 {
		r := h.resizes[0]
		if r.told {
			h.cut(r.size)
		}
		if r.from == self {
			h.memory.Resized()
		} else if r.from.Valid() {
			h.memory.Send(r.from, Message{Kind: Resized})
		}
		if h.resizes = h.resizes[1:]; len(h.resizes) > 0 {
			h.beginResize()
		} else {
			h.serveAll()
		}
	}
}

// cut forgets what is beyond a size, as the members have.
func (h *Home) cut(size uint64) {
	for p, e := range h.pages {
		if p < Pages(size) {
			continue
		}
		if e.lost {
			h.lost--
		}
		e.writer, e.readers, e.lost = self, nil, false
	}
	h.size = size
	h.memory.Truncate(size)
}
