package postcopy

import (
	"iter"
	"math/bits"
	"slices"
	"time"
)

// A connection begins with the Token. Then the target sends a chunk for each request, and the origin answers each in
// turn with the chunk of those pages that are not zeros, and these. A request without pages ends the loan. The address
// gone answers that, and says from either side that all is lost. Numbers are big-endian.
type chunk struct {
	At    uint64 // in the old memory; a multiple of chunkSize
	Pages uint64 // bit 0 is the page at that address
}

const (
	pageSize = 4096
	// chunkSize is the most bytes of a request, and nearby the most pages that come with one that is touched.
	chunkSize, nearby = 64 * pageSize, 16
	chunkHead         = 16 // bytes of a chunk on the wire
	gone              = 1
	// Patience is for how long a pull goes on without getting anywhere.
	Patience = time.Minute
	// silentTime is how long an answer may take before the connection is made again.
	silentTime = 5 * time.Second
)

// A buffer has room for the largest answer.
type buffer [chunkHead + chunkSize]byte

// Token names a Loan.
type Token [16]byte

// pageAt is the chunk of one page.
func pageAt(at uint64) chunk { return chunk{at - at%chunkSize, 1 << (at % chunkSize / pageSize)} }

// chunksOf yields the pages between two addresses.
func chunksOf(start, end uint64) iter.Seq[chunk] {
	return func(yield func(chunk) bool) {
		for at := start - start%chunkSize; at < end; at += chunkSize {
			first, last := (max(start, at)-at)/pageSize, (min(end, at+chunkSize)-at)/pageSize
			if !yield(chunk{at, 1<<last - 1<<first}) {
				return
			}
		}
	}
}

// runs yields the start and the end of pages that follow each other.
func (c chunk) runs() iter.Seq2[uint64, uint64] {
	return func(yield func(start, end uint64) bool) {
		for rest := c.Pages; rest != 0; {
			first := bits.TrailingZeros64(rest)
			last := first + bits.TrailingZeros64(^(rest >> first))
			if !yield(c.At+uint64(first)*pageSize, c.At+uint64(last)*pageSize) {
				return
			}
			rest &^= 1<<last - 1
		}
	}
}

// size is the bytes of its pages.
func (c chunk) size() int { return bits.OnesCount64(c.Pages) * pageSize }

// before is the bytes of those below one of them.
func (c chunk) before(at uint64) int { return chunk{Pages: c.Pages & (pageAt(at).Pages - 1)}.size() }

// pages is a set of those of the old memory, by their chunks. It has no empty ones.
type pages map[uint64]uint64

// pagesOf returns the pages between the starts and ends of sorted ranges, and the addresses of their chunks.
func pagesOf(ranges []uint64) (all pages, order []uint64) {
	var size uint64
	for r := range slices.Chunk(ranges, 2) {
		size += r[1] - r[0]
	}
	all, order = make(pages, size/chunkSize), make([]uint64, 0, size/chunkSize+2)
	for r := range slices.Chunk(ranges, 2) {
		for c := range chunksOf(r[0], r[1]) {
			all.add(c)
			order = append(order, c.At)
		}
	}
	return all, slices.Compact(order)
}

func (p pages) add(c chunk) { p[c.At] |= c.Pages }

func (p pages) remove(start, end uint64) {
	for c := range chunksOf(start, end) {
		p.removeChunk(c)
	}
}

func (p pages) removeChunk(c chunk) {
	if p[c.At] &^= c.Pages; p[c.At] == 0 {
		delete(p, c.At)
	}
}

// touchedChunks is the set of chunks in which a thread has waited for a page.
type touchedChunks map[uint64]bool

// around notes a fault and returns the pages to fetch for it. The first fault in a region gets one page, which arrives
// soonest. Later ones show that the region is in use, and get the nearby pages too.
func (t touchedChunks) around(page chunk) chunk {
	busy := t[page.At] || t[page.At-chunkSize] || t[page.At+chunkSize]
	if t[page.At] = true; busy {
		page.Pages = (1<<nearby - 1) << (bits.TrailingZeros64(page.Pages) / nearby * nearby)
	}
	return page
}
