// Package links publishes network link up and down events to all nodes through the registry.
//
// The publisher (News) writes this node's last maxEvents events; Log reads the events of all nodes. Events are
// queued in a file while the registry is unavailable, because the failed link may be the interconnect.
//
// The package starts no goroutines; the caller runs News.Run. News.mu is a leaf lock. Events read from other nodes
// are limited in size and contain no control characters; malformed events are skipped. The package must never block
// the caller that reports a link change.
package links

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode"

	"ssi/cluster"
	"ssi/cluster/registry"
	"ssi/internal/id"
	"ssi/internal/netconf"
	"ssi/internal/retry"
)

const (
	// maxEvents is how many changes of its links each node keeps in the registry.
	maxEvents = 16
	// firstPause is the time between two writes of them, which doubles while the
	// registry does not take them.
	firstPause   = 2 * time.Second
	maxPause     = 30 * time.Second
	writeTimeout = 5 * time.Second // of a write
	maxText      = 64              // bytes of a name or state
)

// Event is that a link of a node went down or came up.
type Event struct {
	Wall   int64  `json:"wall"` // of its node's clock, ns since 1970
	Link   string `json:"link"`
	Master string `json:"master,omitempty"` // the bond that it is a member of
	State  string `json:"state"`            // up; else it is down
}

// Registry is what News needs of cluster.Registry.
type Registry interface {
	Stale() registry.View
	Put(ctx context.Context, system bool, key string, value []byte, lease uint64) (*registry.Result, error)
}

// News tells the other nodes, by the registry, when links of this one go down
// or come up. A node that lost the link over which the nodes talk is declared dead,
// and its daemon starts anew: events that are not told yet are in a file.
type News struct {
	self     id.Node
	registry Registry
	log      *slog.Logger
	path     string        // of the file of events that are not told yet
	wake     chan struct{} // holds one

	told []Event // what the registry has of this node; nil: not known. Of run

	mu     sync.Mutex
	events []Event // not told yet, the oldest first, at most maxEvents
}

// NewNews goes on with the events in the file path, which an earlier daemon of this node left.
func NewNews(self id.Node, reg Registry, log *slog.Logger, path string) *News {
	l := &News{self: self, registry: reg, log: log, path: path, wake: make(chan struct{}, 1)}
	b, err := os.ReadFile(path)
	if err == nil {
		l.events = parse(b)
		l.Changed(nil)
	} else if !errors.Is(err, fs.ErrNotExist) {
		l.problem(err)
	}
	return l
}

func (l *News) problem(err error) {
	l.log.Warn("other nodes may not receive this node's link status", "op", "links", "err", err)
}

// save writes the events that are not told yet, to memory. l.mu is held.
func (l *News) save() {
	b, err := json.Marshal(l.events)
	if err == nil {
		err = os.WriteFile(l.path, b, 0o644)
	}
	if err != nil {
		l.problem(err)
	}
}

// Changed notes changes; it does not wait.
func (l *News) Changed(all []netconf.Change) {
	l.mu.Lock()
	defer l.mu.Unlock()
	found := false
	for _, c := range all {
		if (c.From == netconf.StateUp) == (c.To == netconf.StateUp) {
			continue
		}
		found = true
		l.log.Info("link", "name", c.Link, "of", c.Master, "was", c.From, "is", c.To)
		l.events = last(append(l.events, Event{Wall: c.At.UnixNano(), Link: c.Link, Master: c.Master, State: c.To}))
	}
	if found {
		l.save()
	}
	if len(l.events) > 0 {
		select {
		case l.wake <- struct{}{}:
		default:
		}
	}
}

func last(all []Event) []Event { return all[max(0, len(all)-maxEvents):] }

// Run writes until ctx ends. While the registry takes nothing, for example because
// the link is the one over which the nodes talk, events wait.
func (l *News) Run(ctx context.Context) {
	pause := firstPause
	for {
		select {
		case <-ctx.Done():
			return
		case <-l.wake:
		}
		if err := l.write(ctx); err == nil {
			pause = firstPause
		} else if ctx.Err() == nil {
			l.log.Warn("cannot publish this node's link status", "op", "links", "err", err,
				"again_in", pause)
			l.Changed(nil) // try again
			pause = retry.Next(pause, maxPause)
		}
		if retry.Pause(ctx, pause) != nil {
			return
		}
	}
}

// write adds the events to those that the registry has.
func (l *News) write(ctx context.Context) error {
	l.mu.Lock()
	waiting := slices.Clone(l.events)
	l.mu.Unlock()
	if len(waiting) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	if l.told == nil {
		l.told = []Event{}
		if e, err := l.registry.Stale().Get(cluster.LinksKey(l.self)); err == nil {
			l.told = parse(e.Value)
		}
	}
	// A write that failed may have been one that came through.
	l.told = slices.DeleteFunc(l.told, func(e Event) bool { return slices.Contains(waiting, e) })
	all := last(append(l.told, waiting...))
	b, err := json.Marshal(all)
	if err != nil {
		return err
	}
	if _, err := l.registry.Put(ctx, true, cluster.LinksKey(l.self), b, 0); err != nil {
		return err
	}
	l.told = all
	l.mu.Lock()
	defer l.mu.Unlock()
	l.events = slices.DeleteFunc(l.events, func(e Event) bool { return slices.Contains(waiting, e) })
	l.save()
	return nil
}

// parse reads what a node wrote; what is not understood is none.
func parse(b []byte) []Event {
	var all []Event
	if json.Unmarshal(b, &all) != nil {
		return nil
	}
	strange := func(text string) bool {
		return len(text) > maxText || strings.ContainsFunc(text, func(r rune) bool { return !unicode.IsPrint(r) })
	}
	return last(slices.DeleteFunc(all, func(e Event) bool {
		return strange(e.Link) || strange(e.Master) ||
			strange(e.State)
	}))
}

// Log is what the nodes told, as of a revision of the registry.
type Log struct {
	revision uint64
	newest   uint64 // of the keys
	keys     int
	All      []NodeEvent
}

// NodeEvent is an event of a node.
type NodeEvent struct {
	Node id.Node
	Event
}

// Look reads the registry, if it changed, and reports whether the events did.
func (l *Log) Look(v registry.View) (changed bool) {
	if v.Revision() == l.revision {
		return false
	}
	l.revision = v.Revision()
	entries, _, err := v.List(cluster.LinksPrefix, int(id.MaxNode), "")
	if err != nil { // the prefix is a valid one
		return false
	}
	var newest uint64
	for _, e := range entries {
		newest = max(newest, e.Mod)
	}
	if newest == l.newest && len(entries) == l.keys {
		return false
	}
	l.newest, l.keys, l.All = newest, len(entries), nil
	for _, e := range entries {
		n, err := id.ParseNode(strings.TrimPrefix(e.Key, cluster.LinksPrefix))
		if err != nil {
			continue
		}
		for _, event := range parse(e.Value) {
			l.All = append(l.All, NodeEvent{n, event})
		}
	}
	slices.SortStableFunc(l.All, func(a, b NodeEvent) int { return cmp.Compare(a.Wall, b.Wall) })
	return true
}
