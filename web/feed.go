package web

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/monitor"
)

const (
	// period is a little less than the page waits between two questions.
	period = 1900 * time.Millisecond
	// perRound nodes are asked in a period, and all whose cards are older than maxAge.
	perRound = 16
	maxAge   = 20 * time.Second
	// allProcesses is shared among the cards of the nodes.
	allProcesses = 1200
	historyTime  = 15 * time.Second // for each perRound nodes
)

// feed is what the page shows: values in JSON by their names. It is brought up to date when a viewer asks.
type feed struct {
	source Source
	life   string // tells cursors of other feeds

	mu       sync.Mutex
	packer   packer
	round    uint64
	at       time.Time // of that
	values   map[string]value
	asked    map[id.Node]time.Time
	recalled map[id.Node]time.Time // for their histories
	nodes    []id.Node             // that work
	epoch    id.Epoch              // of the events
	answers  map[uint64]body       // of this round, by the last one that a viewer has
}

type value struct {
	text  []byte
	round uint64 // in which it changed
}

func newFeed(s Source) *feed {
	return &feed{source: s, life: rand.Text()[:8], values: map[string]value{}, asked: map[id.Node]time.Time{},
		recalled: map[id.Node]time.Time{}}
}

// since is an object with the values that have changed since a cursor, and the next cursor.
func (f *feed) since(ctx context.Context, cursor string, now time.Time) body {
	f.mu.Lock()
	defer f.mu.Unlock()
	if now.Sub(f.at) >= period {
		f.refresh(context.WithoutCancel(ctx), now) // others wait for it
	}
	const maxBehind = 8 // bounds the answers
	number, ours := strings.CutPrefix(cursor, f.life)
	has, _ := strconv.ParseUint(number, 10, 64) // else it has nothing
	if !ours || has > f.round || has+maxBehind < f.round {
		has = 0
	}
	if _, made := f.answers[has]; !made {
		text := fmt.Appendf(nil, `{"cursor":"%s%d","now":%d`, f.life, f.round, now.Unix())
		for name, v := range f.values {
			if v.round > has {
				text = append(fmt.Appendf(text, ",%q:", name), v.text...)
			}
		}
		f.answers[has] = f.packer.pack(append(text, '}'))
	}
	return f.answers[has]
}

func (f *feed) refresh(ctx context.Context, now time.Time) {
	f.round++
	f.at, f.answers = now, map[uint64]body{}
	o := f.source.Overview(ctx)
	for name, v := range map[string]any{"cluster": o.Status, "storage": o.Storage, "services": o.Services,
		"ports": o.Ports, "service_events": o.ServiceEvents} {
		f.set(name, encode(v))
	}
	if o.Status.Transition != f.epoch {
		if events := f.source.Events(ctx); events != nil {
			f.epoch = o.Status.Transition
			f.set("events", encode(events))
		}
	}
	f.nodes = monitor.Working(o.Status)
	var recall []id.Node
	every := historyTime * time.Duration(1+len(f.nodes)/perRound)
	for _, a := range f.source.Cards(ctx, f.due(now), monitor.CardParams{Limit: limitOf(f.nodes)}) {
		f.asked[a.Node] = now
		if f.set("card/"+a.Node.String(), cardOf(a)); a.Err == nil && now.Sub(f.recalled[a.Node]) >= every {
			recall = append(recall, a.Node)
		}
	}
	for _, a := range f.source.Histories(ctx, recall) {
		if f.recalled[a.Node] = now; a.Err == nil { // else the last one stays, as that of a dead node does
			f.set("history/"+a.Node.String(), a.Reply)
		}
	}
}

// due is the nodes whose turn it is.
func (f *feed) due(now time.Time) []id.Node {
	nodes := slices.SortedStableFunc(slices.Values(f.nodes), func(a, b id.Node) int {
		return f.asked[a].Compare(f.asked[b])
	})
	for i, n := range nodes {
		if i >= perRound && now.Sub(f.asked[n]) < maxAge {
			return nodes[:i]
		}
	}
	return nodes
}

func (f *feed) set(name string, text []byte) {
	if !bytes.Equal(f.values[name].text, text) {
		f.values[name] = value{text, f.round}
	}
}

// changed has the next viewer see nodes as they are then.
func (f *feed) changed(nodes ...id.Node) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.at = time.Time{}
	for _, n := range nodes {
		delete(f.asked, n)
	}
}

// search is cards with the processes that have a text, by the numbers of their nodes.
func (f *feed) search(ctx context.Context, text string) map[string]json.RawMessage {
	f.mu.Lock()
	nodes := f.nodes
	f.mu.Unlock()
	cards := map[string]json.RawMessage{}
	for _, a := range f.source.Cards(ctx, nodes, monitor.CardParams{Limit: limitOf(nodes), Search: text}) {
		cards[a.Node.String()] = cardOf(a)
	}
	return cards
}

func limitOf(nodes []id.Node) int { return allProcesses / max(len(nodes), 1) }

func cardOf(a monitor.Raw) []byte {
	if errno.Is(a.Err, errno.NotFound) {
		return encode(failure{"This node runs an earlier version of ssi, which reports no details."})
	} else if a.Err != nil {
		return encode(failure{reason(a.Err)})
	}
	return a.Reply
}
