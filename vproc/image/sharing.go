package image

import (
	"bufio"
	"cmp"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"io"
	"os"
	"slices"

	"ssi/internal/sys"
)

const (
	// leastSaved is the fewest bytes of copies that a template must save, unless it is for a job. Below that, the
	// template lengthens the freeze.
	leastSaved = 4 << 20
	// maxInherited is the number of ranges that a process can inherit. Each takes a call to restore.
	maxInherited = 1 << 17
	// compared is the number of bytes whose pages are compared at a time.
	compared = 16 << 20
)

// Sharing has the pages that frozen processes share since fork(2). See template.go.
type Sharing struct {
	template *Template
	members  []*heir
	pieces   []piece
	size     int64 // of pieces
	saved    int64 // bytes of the further copies of these
	sent     bool
}

// heir is a process of a Sharing.
type heir struct {
	*Snapshot
	pagemap *os.File
	parts   []*part // by address
	ranges  int
}

// part is an area that may have shared pages.
type part struct {
	*Area
	of     *heir
	kind   string // equal for areas that are mapped in the same way
	pages  []sys.PageRegion
	frames []uint64 // see readFrames

	shared     []uint64 // these become Area.Inherited and Area.InTemplate
	inTemplate uint64
}

// piece is adjacent pages of the template.
type piece struct {
	from         *heir
	at, to, size uint64 // the addresses in the process and in the template
}

// FindSharing returns nil unless the processes share enough pages to be worth a template, which has up to limit bytes.
// They must be restored in this order. Pages count as not shared if that cannot be determined.
func FindSharing(snapshots []*Snapshot, limit int64) *Sharing {
	sh := &Sharing{template: &Template{Name: []byte(rand.Text())}}
	var parts []*part
	var areas []*Area
	var most int64 // that could be saved
	for i, s := range snapshots {
		h := &heir{Snapshot: s}
		h.findParts()
		sh.members, parts, areas = append(sh.members, h), append(parts, h.parts...), append(areas, s.Areas...)
		if i > 0 {
			most += sizeOf(s.pages)
		}
	}
	least := int64(leastSaved)
	if snapshots[0].InJob() {
		least = pageSize
	}
	if most < least {
		return nil
	}
	for _, h := range sh.members {
		h.pagemap, _ = os.Open(h.path("pagemap")) // then readFrames finds nothing
		defer func() { _ = h.pagemap.Close() }()
	}
	t, families := sh.template, overlapping(parts)
	room := uint64(hugeSize)
	for _, family := range families {
		room += spanOf(family).size() + 2*hugeSize + pageSize
	}
	const far = 1 << 45 // from where programs have their heaps and their mappings
	t.Start = gap(areas, far, room)
	t.End = t.Start + pageSize
	for _, family := range families {
		sh.add(family, limit)
	}
	if sh.saved < least {
		return nil
	}
	return sh
}

// findParts finds the areas whose pages fork(2) shares, and that can be moved into place.
func (h *heir) findParts() {
	for a, pages := range h.pagesOf(h.inheritable) {
		if len(pages) == 0 {
			continue
		}
		kind := fmt.Sprintln(a.mapping())
		if a.Inode != 0 {
			in := h.Inodes[a.Inode-1]
			kind += fmt.Sprint(in.Device, in.Number, a.Start-a.Offset)
		}
		h.parts = append(h.parts, &part{Area: a, of: h, kind: kind, pages: pages})
	}
	slices.SortFunc(h.parts, func(a, b *part) int { return byAddress(a.Area, b.Area) })
}

// inheritable reports whether an area can come from a template.
func (s *Snapshot) inheritable(a *Area) bool {
	return a.Kernels == "" && a.has("wr") && !slices.ContainsFunc([]string{"ms", "dc", "dp", "gu", "lo"}, a.has) &&
		(a.anonymous() || a.Inode != 0 && s.inheritsFile(a))
}

// overlapping returns the groups of parts that are of one kind and overlap, each in the order of their addresses.
func overlapping(parts []*part) (families [][]*part) {
	slices.SortStableFunc(parts, func(a, b *part) int {
		return cmp.Or(cmp.Compare(a.kind, b.kind), byAddress(a.Area, b.Area))
	})
	for len(parts) > 0 {
		n, end := 1, parts[0].End
		for ; n < len(parts) && parts[n].kind == parts[0].kind && parts[n].Start < end; n++ {
			end = max(end, parts[n].End)
		}
		if n > 1 {
			families = append(families, parts[:n])
		}
		parts = parts[n:]
	}
	return families
}

// spanOf returns an area that covers a result of overlapping.
func spanOf(family []*part) *Area {
	span := &Area{Start: family[0].Start, Flags: family[0].Flags}
	for _, p := range family {
		span.End = max(span.End, p.End)
	}
	return span
}

// add gives the template an area for a result of overlapping, if those parts share pages.
func (sh *Sharing) add(family []*part, limit int64) {
	t, span, before := sh.template, spanOf(family), sh.size
	to := t.End + pageSize
	to += (span.Start - to) % hugeSize
	for at := nextPage(family, 0); at != 0 && sh.size < limit; at = nextPage(family, at+compared) {
		sh.compare(family, at, min(at+compared, span.End), to-span.Start)
	}
	if sh.size == before {
		return
	}
	for _, p := range family {
		p.inTemplate = to + p.Start - span.Start
	}
	area := &Area{Start: to, End: to + span.size(), Flags: span.Flags}
	if family[0].Inode != 0 {
		t.addFile(area, family)
	}
	t.Areas, t.End = append(t.Areas, area), area.End+pageSize // package standin finds the end by an anonymous page
}

// nextPage returns the lowest address from at on where a part has a page, or 0. at must not decrease between calls.
func nextPage(family []*part, at uint64) (next uint64) {
	for _, p := range family {
		for len(p.pages) > 0 && p.pages[0].End <= at {
			p.pages = p.pages[1:]
		}
		if len(p.pages) > 0 && (next == 0 || p.pages[0].Start < next) {
			next = max(at, p.pages[0].Start)
		}
	}
	return next
}

// compare adds to the template, for each address in a range, the page that most parts share there.
func (sh *Sharing) compare(family []*part, start, end, shift uint64) {
	var having []*part
	for _, p := range family {
		if p.frames = p.readFrames(start, end); p.frames != nil {
			having = append(having, p)
		}
	}
	if len(having) < 2 {
		return
	}
	// The kernel may move a page and reuse its frame. Frames that are unchanged after all were read were held at once.
	for _, p := range having {
		again := p.readFrames(start, end)
		for i := range p.frames {
			if again == nil || again[i] != p.frames[i] {
				p.frames[i] = 0
			}
		}
	}
	frames := make([]uint64, len(having))
	for i := range (end - start) / pageSize {
		for j, p := range having {
			if frames[j] = p.frames[i]; p.of.ranges >= maxInherited {
				frames[j] = 0
			}
		}
		frame, count := commonest(frames)
		if count < 2 {
			continue
		}
		at := start + i*pageSize
		for j, p := range having {
			if frames[j] == frame {
				p.share(at)
			}
		}
		sh.addPage(having[slices.Index(frames, frame)].of, at, at+shift)
		sh.saved += int64(count-1) * pageSize
	}
	for _, p := range having {
		p.frames = nil
	}
}

// readFrames identifies each page of a range by its frame or its place in swap; see proc_pid_pagemap(5). Pages that
// are missing, exclusive, in the page cache or outside the part get 0, as do all without CAP_SYS_ADMIN. If that is
// all, it returns nil.
func (p *part) readFrames(start, end uint64) (frames []uint64) {
	const frame, exclusive, ofFile, swapped, present = 1<<55 - 1, 1 << 56, 1 << 61, 1 << 62, 1 << 63
	from, to := max(start, p.Start), min(end, p.End)
	if from >= to {
		return nil
	}
	entries := make([]byte, (to-from)/pageSize*8)
	if _, err := p.of.pagemap.ReadAt(entries, int64(from/pageSize*8)); err != nil {
		return nil
	}
	for i := (from - start) / pageSize; len(entries) > 0; i, entries = i+1, entries[8:] {
		e := binary.NativeEndian.Uint64(entries)
		if e&frame != 0 && e&(exclusive|ofFile) == 0 && e&(swapped|present) != 0 {
			if frames == nil {
				frames = make([]uint64, (end-start)/pageSize)
			}
			frames[i] = e & (frame | swapped | present)
		}
	}
	return frames
}

// commonest returns the most frequent value other than 0, and its count.
func commonest(values []uint64) (value uint64, count int) {
	for i, v := range values {
		if count >= len(values)-i {
			break
		} else if v == 0 || v == value {
			continue
		}
		n := 0
		for _, other := range values[i:] {
			if other == v {
				n++
			}
		}
		if n > count {
			value, count = v, n
		}
	}
	return value, count
}

func (p *part) share(at uint64) {
	if n := len(p.shared); n > 0 && p.shared[n-1] == at {
		p.shared[n-1] += pageSize
		return
	}
	p.shared = append(p.shared, at, at+pageSize)
	p.of.ranges++
}

func (sh *Sharing) addPage(from *heir, at, to uint64) {
	sh.size += pageSize
	if len(sh.pieces) > 0 {
		last := &sh.pieces[len(sh.pieces)-1]
		if last.from == from && last.at+last.size == at && last.to+last.size == to && last.size < maxData {
			last.size += pageSize
			return
		}
	}
	sh.pieces = append(sh.pieces, piece{from, at, to, pageSize})
}

// Apply describes which pages a process can inherit, unless the target has declined the template. It must precede
// Postpone, and OmitInherited must follow. sh may be nil.
func (sh *Sharing) Apply(s *Snapshot) {
	if sh == nil {
		return
	}
	i := slices.IndexFunc(sh.members, func(h *heir) bool { return h.Snapshot == s })
	switch t := sh.template; {
	case i == 0:
		s.Template = t
	case i > 0 && sh.sent && sh.members[i].ranges > 0:
		s.Template = &Template{Name: t.Name, Start: t.Start, End: t.End}
	default:
		return
	}
	var all []uint64
	for _, p := range sh.members[i].parts {
		p.Inherited, p.InTemplate, all = p.shared, p.inTemplate, append(all, p.shared...)
	}
	s.pages, s.inherited = splitPages(s.pages, all)
}

// OmitInherited leaves the pages of the template out of the stream, and of Size, if the reader has them.
func (s *Snapshot) OmitInherited(lacks []uint32) {
	if slices.Contains(lacks, inherits) {
		s.Size, s.inherited = s.Size-sizeOf(s.inherited), nil
	}
}

// Write writes the pages of the template, and returns their size.
func (sh *Sharing) Write(to io.Writer) (int64, error) {
	w := &Writer{w: bufio.NewWriterSize(to, maxData/4)}
	defer w.borrow(sh.members[0].host)()
	for _, p := range sh.pieces {
		// process_vm_readv(2) would pin the pages, for which the kernel gives the process its own copies.
		b := w.buffer()[:p.size]
		if _, err := p.from.p.Memory.ReadAt(b, int64(p.at)); err != nil {
			return 0, fmt.Errorf("memory of process %d at %#x: %w", p.from.p.PID, p.at, err)
		}
		if err := w.sparse(ofMemory, p.to, b); err != nil {
			return 0, err
		}
	}
	sh.sent = true
	return sh.size, cmp.Or(w.record(ofEnd, 0, nil), w.w.Flush())
}
