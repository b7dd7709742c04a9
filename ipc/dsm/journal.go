package dsm

import (
	"encoding/binary"
	"errors"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/ipc/coherence"
)

// Values in Object.marks, which has one byte for each page. Zero means none of these.
const (
	markAway  = 1 // at home: another node has the only copy
	markLent  = 2 // at home: the same, and the journal has the loan
	markOwned = 3 // on a member: the object's file has the only copy
	markSent  = 4 // on a member: the journal has a copy, which the home may not have received
)

// journal is the sparse file that starts with an object's label. Its second page has a stamp for each node. Groups of
// pages follow, each with a page of stamps and then room for a copy of each page. Older versions read only the label.
type journal struct{ *os.File }

const stampSize, groupPages = 16, pageSize / 16

// stamp identifies a visit, and a grant of write access within it.
type stamp struct {
	token  uint64 // chosen by the member; 0: none
	grants uint64 // how many such grants there have been
}

func nodeStampAt(n id.Node) int64 { return pageSize + int64(n)*stampSize }

func groupAt(p coherence.Page) int64     { return (2 + int64(p/groupPages)*(1+groupPages)) * pageSize }
func pageStampAt(p coherence.Page) int64 { return groupAt(p) + int64(p%groupPages)*stampSize }
func copyAt(p coherence.Page) int64      { return groupAt(p) + (1+int64(p%groupPages))*pageSize }

// setStamp is atomic. It cannot fail where it has succeeded before.
func (j journal) setStamp(at int64, s stamp) error {
	var b [stampSize]byte
	binary.NativeEndian.PutUint64(b[:], s.token)
	binary.NativeEndian.PutUint64(b[8:], s.grants)
	_, err := j.WriteAt(b[:], at)
	return err
}

// stamp returns the zero value if none can be read.
func (j journal) stamp(at int64) stamp {
	var b [stampSize]byte
	if _, err := j.ReadAt(b[:], at); err != nil {
		return stamp{}
	}
	return stamp{binary.NativeEndian.Uint64(b[:]), binary.NativeEndian.Uint64(b[8:])}
}

// setShrink records a truncation that members may have begun; zeros mean none. It takes the unused stamp of node 0, so
// it cannot fail once a visit has been recorded.
func (j journal) setShrink(from, to uint64) error { return j.setStamp(nodeStampAt(0), stamp{from, to}) }

func (j journal) shrink() (from, to uint64) {
	s := j.stamp(nodeStampAt(0))
	return s.token, s.grants
}

// save stores a copy of a page, of which data is the start.
func (j journal) save(p coherence.Page, data []byte) error {
	if len(data) < pageSize {
		j.discard(p)
	}
	_, err := j.WriteAt(data, copyAt(p))
	return err
}

func (j journal) load(p coherence.Page) (data []byte, ok bool) {
	data = make([]byte, pageSize)
	n, err := j.ReadAt(data, copyAt(p))
	return data[:n], err == nil || errors.Is(err, io.EOF)
}

func (j journal) discard(p coherence.Page) { punch(int(j.Fd()), copyAt(p), pageSize) }

// mark records the state of a page. It cannot fail for a page that has had a mark.
func (o *Object) mark(p coherence.Page, mark byte) error {
	_, err := o.marks.WriteAt([]byte{mark}, int64(p))
	return err
}

func (o *Object) markOf(p coherence.Page) byte {
	var mark [1]byte
	_, _ = o.marks.ReadAt(mark[:], int64(p)) // the file may be shorter
	return mark[0]
}

// marked returns the pages that have a mark, in order.
func (o *Object) marked() (pages []coherence.Page, err error) {
	marks := make([]byte, pageSize)
	for at := int64(0); o.marks != nil; at += pageSize {
		if at, err = o.marks.Seek(at, unix.SEEK_DATA); errors.Is(err, unix.ENXIO) {
			break
		} else if err != nil {
			return nil, err
		}
		n, err := o.marks.ReadAt(marks, at)
		if err != nil && !errors.Is(err, io.EOF) {
			return nil, err
		}
		for i, mark := range marks[:n] {
			if mark != 0 {
				pages = append(pages, coherence.Page(at+int64(i)))
			}
		}
	}
	return pages, nil
}

// transit is a page that is on its way to another node, and has a copy in the journal.
type transit struct {
	o    *Object
	page coherence.Page
	end  uint64 // the position on the link after its message
}

// sendPage sends a message with a page whose copy stays in the journal until the node has acknowledged the message.
func (o *Object) sendPage(to id.Node, m coherence.Message) {
	l := o.s.link(to)
	l.send(o.Key.Name, m)
	t := &transit{o, coherence.Page(m.N), l.acked + uint64(len(l.queue))}
	o.transits[t.page], l.transits = t, append(l.transits, t)
}

// arrived discards the copy, unless the page has moved again.
func (t *transit) arrived() {
	if o := t.o; o.transits[t.page] == t {
		if !o.atHome() {
			_ = o.mark(t.page, 0)
		}
		o.endTransit(t.page)
	}
}

func (o *Object) endTransit(p coherence.Page) {
	if o.transits[p] != nil {
		delete(o.transits, p)
		o.journal.discard(p)
	}
}
