package keeper

import (
	"runtime/debug"
	"runtime/metrics"
)

const (
	// A daemon is idle after idleBeats heartbeats between which it allocated less than idleBytes each.
	idleBeats, idleBytes = 4, 1 << 20
	// minGarbage is the least allocation in bytes that is worth a collection.
	minGarbage = 2 << 20
)

// trimmer decides when an idle daemon returns its garbage to the kernel. The runtime alone keeps as much as the next
// burst of work may need, and never collects a heap that has not reached its first goal.
type trimmer struct {
	trimmed, last uint64 // total bytes allocated at the last trim, and at the last heartbeat
	idle          int    // heartbeats
}

// due takes the total bytes allocated, and the bytes that a collection would scan. It reports whether to trim now.
func (t *trimmer) due(allocated, scanned uint64) bool {
	if t.idle++; allocated-t.last >= idleBytes {
		t.idle = 0
	}
	t.last = allocated
	if t.idle < idleBeats || allocated-t.trimmed < max(minGarbage, scanned) {
		return false
	}
	t.trimmed = allocated
	return true
}

// trimAt calls due at each heartbeat, until beats is closed.
func trimAt(beats <-chan struct{}) {
	var t trimmer
	samples := []metrics.Sample{{Name: "/gc/heap/allocs:bytes"}, {Name: "/gc/scan/heap:bytes"}}
	for range beats {
		if metrics.Read(samples); t.due(samples[0].Value.Uint64(), samples[1].Value.Uint64()) {
			debug.FreeOSMemory()
		}
	}
}
