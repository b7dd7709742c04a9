package postcopy

import (
	"math/bits"
	"testing"
)

type counted struct{ open *int }

func (c counted) Close() { *c.open-- }

func TestSpares(t *testing.T) {
	created, open := 0, 0
	s := spares[counted]{create: func() (counted, error) {
		created, open = created+1, open+1
		return counted{&open}, nil
	}}
	first, second := s.reserve(), s.reserve()
	must(s.take()).Close()
	first()
	first()
	if created != 2 || open != 1 {
		t.Fatalf("%d created and %d open; want 2, and 1 for the second reservation", created, open)
	}
	second()
	must(s.take()).Close()
	if created != 3 || open != 0 {
		t.Fatalf("%d created and %d open; want 3 and 0", created, open)
	}
}

// A sparse reader gets single pages. Any reader that needs all pages waits hardly more often than with full read-ahead.
func TestReadAhead(t *testing.T) {
	const size = 64 * chunkSize
	read := func(step uint64, count int) (faults, fetched int) {
		lacks, _ := pagesOf([]uint64{0, size})
		touched := touchedChunks{}
		for i := range uint64(count) {
			if page := pageAt(i * step % size); lacks[page.At]&page.Pages != 0 {
				c := touched.around(page)
				faults, fetched = faults+1, fetched+bits.OnesCount64(c.Pages&lacks[c.At])
				lacks.removeChunk(c)
			}
		}
		return faults, fetched
	}
	if faults, fetched := read(8*chunkSize, 8); faults != 8 || fetched != 8 {
		t.Errorf("sparse: %d faults fetched %d pages, want 8 and 8", faults, fetched)
	}
	for _, step := range []uint64{pageSize, size - pageSize, 1237 * pageSize} {
		if faults, _ := read(step, size/pageSize); faults > size/pageSize/nearby*5/4 {
			t.Errorf("step %d: %d faults for %d pages", step, faults, size/pageSize)
		}
	}
}
