package iod

import (
	"context"
	"encoding/json"
	"math/rand/v2"
	"sync"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"

	"ssi/cluster/ics"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/wire"
)

const (
	// maxSlots is the maximum number of slots of one calling node. A new slot replaces the oldest.
	maxSlots       = 4096
	slotHeaderSize = 16
)

// slotHeader precedes a request from Once. Seq counts the requests in the slot from 1.
type slotHeader struct{ Slot, Seq uint64 }

// slotTable keeps the last reply in each slot, as an NFSv4.1 session does. Slots have no timeout, and so outlast any
// outage. The zero value is ready to use.
type slotTable struct {
	mu    sync.Mutex // a leaf lock
	nodes map[id.Node]*nodeSlots
}

type nodeSlots struct {
	last uint64 // starts at random, so that slots are rejected after a crash
	all  map[uint64]*slotResult
}

type slotResult struct {
	seq   uint64
	done  chan struct{} // closed when reply and err are set
	reply proto.Message
	err   error
}

// create returns a new slot for node n.
func (t *slotTable) create(n id.Node) uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.nodes == nil {
		t.nodes = map[id.Node]*nodeSlots{}
	}
	own := t.nodes[n]
	if own == nil {
		own = &nodeSlots{last: rand.Uint64(), all: map[uint64]*slotResult{}}
		t.nodes[n] = own
	}
	own.last++
	own.all[own.last] = &slotResult{}
	delete(own.all, own.last-maxSlots)
	return own.last
}

// begin returns the result of a request, which is nil if its slot is unknown or has had a later request.
func (t *slotTable) begin(from id.Node, head slotHeader) (_ *slotResult, isNew bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	own := t.nodes[from]
	if own == nil || own.all[head.Slot] == nil || head.Seq < max(own.all[head.Slot].seq, 1) {
		return nil, false
	}
	if isNew = head.Seq > own.all[head.Slot].seq; isNew {
		own.all[head.Slot] = &slotResult{seq: head.Seq, done: make(chan struct{})}
	}
	return own.all[head.Slot], isNew
}

// run executes a request, or returns the result of its earlier attempt.
func (t *slotTable) run(ctx context.Context, from id.Node, req []byte, handler ics.Handler) (proto.Message, error) {
	var head slotHeader
	if len(req) < slotHeaderSize || !wire.Decode(req[:slotHeaderSize], &head) {
		return nil, errno.New(errno.Invalid, "", 0, "the request has no slot header")
	}
	result, isNew := t.begin(from, head)
	if result == nil {
		return nil, errno.New(errno.NotFound, "", 0, "the request has expired, and may have been executed")
	}
	if isNew {
		result.reply, result.err = handler(ctx, req[slotHeaderSize:])
		close(result.done)
	}
	select {
	case <-result.done:
		return result.reply, result.err
	case <-ctx.Done():
		return nil, errno.New(errno.Timeout, "", 0, "the attempt ended before the request: %w", context.Cause(ctx))
	}
}

// storedSlots is a nodeSlots in the handover file.
type storedSlots struct {
	Last uint64
	All  map[uint64]storedResult
}

type storedResult struct {
	Seq   uint64
	Reply []byte
}

// encode returns the table, without the slots whose last request has failed. No request may be running.
func (t *slotTable) encode() []byte {
	t.mu.Lock()
	defer t.mu.Unlock()
	nodes := map[id.Node]storedSlots{}
	for n, own := range t.nodes {
		nodes[n] = storedSlots{own.last, map[uint64]storedResult{}}
		for slot, result := range own.all {
			if reply, err := proto.Marshal(result.reply); err == nil && result.err == nil {
				nodes[n].All[slot] = storedResult{result.seq, reply}
			}
		}
	}
	text, _ := json.Marshal(nodes) // it has only numbers and bytes
	return text
}

// decode fills an unused table with the result of encode.
func (t *slotTable) decode(text []byte) error {
	var nodes map[id.Node]storedSlots
	if err := json.Unmarshal(text, &nodes); err != nil {
		return err
	}
	done := make(chan struct{})
	close(done)
	t.nodes = map[id.Node]*nodeSlots{}
	for n, stored := range nodes {
		t.nodes[n] = &nodeSlots{last: stored.Last, all: map[uint64]*slotResult{}}
		for slot, result := range stored.All {
			reply := new(emptypb.Empty)
			reply.ProtoReflect().SetUnknown(result.Reply) // so it encodes to the same bytes
			t.nodes[n].all[slot] = &slotResult{seq: result.Seq, done: done, reply: reply}
		}
	}
	return nil
}
