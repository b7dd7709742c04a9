package postcopy

import (
	"slices"
	"testing"

	"ssi/internal/sys"
)

// TestEvents: each page ends up where its area is, in whichever order the kernel tells of two threads.
func TestEvents(t *testing.T) {
	const x, y, z, size = 1 << 20, 2 << 20, 3 << 20, 2 * pageSize
	remap := func(from, to uint64) sys.UserfaultMessage {
		return sys.UserfaultMessage{Event: sys.EventRemap, Args: [3]uint64{from, to, size}}
	}
	unmap := func(at uint64) sys.UserfaultMessage {
		return sys.UserfaultMessage{Event: sys.EventUnmap, Args: [3]uint64{at, at + size}}
	}
	type events = []sys.UserfaultMessage
	for name, c := range map[string]struct {
		events events
		want   [3]uint64 // the old addresses of x, y and z; 0: zeros
	}{
		"in turn":           {events{remap(x, z), unmap(x), remap(y, x), unmap(y)}, [3]uint64{y, 0, x}},
		"before the unmap":  {events{remap(x, z), remap(y, x), unmap(x), unmap(y)}, [3]uint64{y, 0, x}},
		"before the remap":  {events{remap(y, x), unmap(y), remap(x, z), unmap(x)}, [3]uint64{y, 0, x}},
		"onto one unmapped": {events{remap(y, x), unmap(x), unmap(y)}, [3]uint64{y, 0, 0}},
		"there and back":    {events{remap(x, z), unmap(x), remap(z, x), unmap(z)}, [3]uint64{x, y, 0}},
		"moved, unmapped":   {events{remap(x, z), unmap(x), unmap(z)}, [3]uint64{0, y, 0}},
		"DONTUNMAP":         {events{remap(x, z)}, [3]uint64{0, y, x}},
		"discarded": {events{remap(x, z), unmap(x), {Event: sys.EventRemove, Args: [3]uint64{z, z + size}}},
			[3]uint64{0, y, 0}},
	} {
		s := &space{uffd: -1, lacks: pages{x: 0b11, y: 0b11}, windows: []window{{x, x + size, x, 0}, {y, y + size, y, 0}}}
		for _, m := range c.events {
			s.note(m)
		}
		var got [3]uint64
		_ = s.settle()
		for i, at := range []uint64{x, y, z} {
			if page, lacks := s.lacking(at + pageSize); lacks && page.Pages == 0b10 {
				got[i] = page.At
			}
		}
		if got != c.want {
			t.Errorf("%s: the areas are %#x, want %#x", name, got, c.want)
		}
	}
}

func TestChunks(t *testing.T) {
	const start, end = chunkSize - pageSize, 2*chunkSize + 2*pageSize
	all := slices.Collect(chunksOf(start, end))
	if want := []chunk{{0, 1 << 63}, {chunkSize, 1<<64 - 1}, {2 * chunkSize, 0b11}}; !slices.Equal(all, want) {
		t.Errorf("chunks %#x, want %#x", all, want)
	}
	var pages []uint64
	for _, c := range append(all, chunk{0, 0b1101}) {
		for start, end := range c.runs() {
			pages = append(pages, start/pageSize, end/pageSize)
		}
	}
	if want := []uint64{63, 64, 64, 128, 128, 130, 0, 1, 2, 4}; !slices.Equal(pages, want) {
		t.Errorf("runs %d, want %d", pages, want)
	}
}
