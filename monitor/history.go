package monitor

import (
	"context"
	"encoding/json"
	"os"
	"slices"
	"sync"
	"time"

	"ssi/internal/api"
	"ssi/internal/keeper"
	"ssi/internal/retry"
)

const (
	step    = 15 // seconds between samples
	samples = 3600 / step
	// historyFile has them for the next daemon.
	historyFile = keeper.RunDir + "/history.json"
)

// History is samples of a node in percent, the oldest first; -1 where there is none.
type History struct {
	End    int64 `json:"end"`  // of the last one, in seconds since 1970
	Step   int   `json:"step"` // seconds
	Load   []int `json:"load"`
	Memory []int `json:"memory"`
}

// with is h with one more. A clock that was set back drops what is later than it.
func (h History) with(now time.Time, load, memory int) History {
	end := now.Unix() / step * step
	missed := int(max(min((end-h.End)/step-1, samples), -samples))
	add := func(to []int, v int) []int {
		to = slices.Concat(to[:max(len(to)+min(missed, 0), 0)], slices.Repeat([]int{-1}, max(missed, 0)), []int{v})
		to = to[max(len(to)-samples, 0):]
		return to[max(slices.IndexFunc(to, func(v int) bool { return v >= 0 }), 0):]
	}
	return History{End: end, Step: step, Load: add(h.Load, load), Memory: add(h.Memory, memory)}
}

type history struct {
	mu  sync.Mutex
	now History
}

func (h *history) get(context.Context, struct{}) (History, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.now, nil
}

// recordHistory takes the samples until ctx ends.
func (m *Monitor) recordHistory(ctx context.Context) {
	var h History
	b, _ := os.ReadFile(historyFile) // else it begins now
	_ = json.Unmarshal(b, &h)
	const period = step * time.Second
	for pause := time.Duration(0); retry.Pause(ctx, pause) == nil; {
		asked, cancel := context.WithTimeout(ctx, askTime)
		own, _ := ask[api.Loads](asked, api.ProcessLoads, api.ListLoads{Local: true}) // else there is a gap
		cancel()
		for _, l := range own.Loads {
			if l.MemTotal > 0 {
				h = h.with(time.Now(), l.Value, int(100-100*l.MemAvailable/l.MemTotal))
			}
		}
		m.history.mu.Lock()
		m.history.now = h
		m.history.mu.Unlock()
		b, _ = json.Marshal(h)
		_ = os.WriteFile(historyFile, b, 0o644)
		pause = time.Until(time.Now().Truncate(period).Add(period + time.Second))
	}
}
