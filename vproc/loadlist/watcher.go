package loadlist

import (
	"context"
	"log/slog"
	"os"
	"slices"
	"sync/atomic"
	"time"
)

// period is how often the file and its programs are looked at. inotify(7) does not tell what other nodes do.
const period = time.Second

// Watcher has the list as it is now.
type Watcher struct {
	Root func() (*os.File, error) // opens the root directory of users
	Log  *slog.Logger

	list atomic.Pointer[List]
}

// List is that of the last look.
func (w *Watcher) List() *List {
	if l := w.list.Load(); l != nil {
		return l
	}
	return &List{}
}

// Run looks until ctx ends, and calls seen after each look. That may be under way when Run returns.
func (w *Watcher) Run(ctx context.Context, seen func(root *os.File, l *List)) {
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		tick := time.NewTicker(period)
		defer tick.Stop()
		for ctx.Err() == nil {
			// An open root would keep a shutdown from unmounting it, and a node with GFS2 would then be reset.
			if root, err := w.Root(); err == nil {
				if ctx.Err() == nil {
					seen(root, w.look(root))
				}
				_ = root.Close()
			}
			select {
			case <-tick.C:
			case <-ctx.Done():
			}
		}
	}()
	<-ctx.Done()
	select {
	case <-ended:
	case <-time.After(period):
	}
}

// look reads the list, and tells of each problem once.
func (w *Watcher) look(root *os.File) *List {
	before, now := w.List(), read(root)
	for _, p := range slices.Concat(now.Problems, now.own) {
		if !slices.Contains(before.Problems, p) && !slices.Contains(before.own, p) {
			w.Log.Warn("ignoring a line of the load levelling list", "op", "loadlevel", "err", p)
		}
	}
	w.list.Store(now)
	return now
}
