package storage

import (
	"cmp"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"

	"ssi/internal/api"
)

// problems combines the errors of the movers and mirror legs into one status.
type problems struct {
	log *slog.Logger

	mu       sync.Mutex
	bySource map[string]api.PartInfo
	summary  api.PartInfo
}

// get returns the combined status.
func (p *problems) get() api.PartInfo {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.summary
}

// set records the current error of one source. A nil error clears it.
func (p *problems) set(source string, err error, advice string) {
	var s api.PartInfo
	if err != nil {
		s = api.PartInfo{Wrong: strings.ReplaceAll(err.Error(), "\n", "; "), Todo: advice}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if s == p.bySource[source] {
		return
	} else if err != nil && !strings.HasSuffix(s.Wrong, "%") { // do not log resync progress
		p.log.Warn("a CFS disk has a problem", "op", "storage", "err", s.Wrong)
	}
	if p.bySource == nil {
		p.bySource = map[string]api.PartInfo{}
	}
	p.bySource[source], p.summary = s, api.PartInfo{}
	if err == nil {
		delete(p.bySource, source)
	}
	for _, source := range slices.Sorted(maps.Keys(p.bySource)) {
		s := p.bySource[source]
		p.summary.Wrong = strings.Trim(p.summary.Wrong+"; "+s.Wrong, "; ")
		p.summary.Todo = cmp.Or(p.summary.Todo, s.Todo)
	}
}
