package client

// overlay is the data of a write(2) that has not returned. A mapping may have read one of its pages just before and
// stored into it. When the kernel writes that page back, it must not bring back the old bytes.
type overlay struct {
	offset uint64
	data   []byte
	reread map[uint64]bool // offsets of the pages that the kernel has read since markVisible
}

// markVisible notes that reads return the data from now on. The overlay may be nil.
func (o *overlay) markVisible() {
	if o != nil {
		o.reread = map[uint64]bool{}
	}
}

// noteRead notes that the kernel reads pages. The overlay may be nil.
func (o *overlay) noteRead(pages span) {
	for at := pages.from; o != nil && o.reread != nil && at < pages.to; at += pageSize {
		o.reread[at] = true
	}
}

// apply copies the data over outdated pages that the kernel writes back. The overlay may be nil.
func (o *overlay) apply(offset uint64, pages []byte) {
	if o == nil {
		return
	}
	end := min(offset+uint64(len(pages)), o.offset+uint64(len(o.data)))
	for at := max(offset, o.offset); at < end; {
		page := at &^ (pageSize - 1)
		next := min(page+pageSize, end)
		if !o.reread[page] {
			copy(pages[at-offset:next-offset], o.data[at-o.offset:])
		}
		at = next
	}
}
