package image

import (
	"bufio"
	"bytes"
	"errors"
	"slices"
	"testing"

	"ssi/internal/sys"
	"ssi/internal/testkit"
)

func TestSplitPages(t *testing.T) {
	regions := func(bounds ...uint64) (all []sys.PageRegion) {
		for b := range slices.Chunk(bounds, 2) {
			all = append(all, sys.PageRegion{Start: b[0], End: b[1]})
		}
		return all
	}
	outside, inside := splitPages(regions(2, 6, 8, 10, 12, 20, 30, 31), []uint64{0, 1, 4, 9, 13, 14, 14, 15, 19, 25})
	if !slices.Equal(outside, regions(2, 4, 9, 10, 12, 13, 15, 19, 30, 31)) ||
		!slices.Equal(inside, regions(4, 6, 8, 9, 13, 14, 14, 15, 19, 20)) {
		t.Errorf("outside %v, inside %v", outside, inside)
	}
}

func TestCommonest(t *testing.T) {
	for _, c := range []struct {
		values []uint64
		value  uint64
		count  int
	}{{nil, 0, 0}, {[]uint64{0, 0, 0, 5}, 5, 1}, {[]uint64{7, 5, 7, 5, 0, 5}, 5, 3}, {[]uint64{7, 7, 5, 5}, 7, 2}} {
		if value, count := commonest(c.values); value != c.value || count != c.count {
			t.Errorf("%v: %d times %d, want %d times %d", c.values, count, value, c.count, c.value)
		}
	}
}

// A template must not write outside its own range of the placeholder.
func FuzzReadTemplate(f *testing.F) {
	const start, end = 1 << 45, 1<<45 + 4*pageSize
	for _, at := range []uint64{0, start - 1, start, end - 8, end - 7, end, 1<<64 - 1} {
		f.Add(at, []byte("8 bytes."))
	}
	f.Fuzz(func(t *testing.T, at uint64, data []byte) {
		var stream bytes.Buffer
		w := &Writer{w: bufio.NewWriter(&stream)}
		testkit.Must(t, errors.Join(w.record(ofMemory, at, data), w.record(ofEnd, 0, nil), w.w.Flush()))
		s, err := ReadTemplate(&stream, &Template{Name: []byte("name"), Start: start, End: end})
		if err == nil {
			s.Close()
		}
		if inside := at >= start && at < end && uint64(len(data)) <= end-at; inside != (err == nil) {
			t.Errorf("%d bytes at %#x: %v", len(data), at, err)
		}
	})
}
