package dsm

import (
	"bytes"
	"errors"
	"maps"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/ipc/coherence"
)

// memory is an object as coherence.Memory.
type memory struct{ *Object }

func (o memory) Send(to id.Node, m coherence.Message) {
	if o.atHome() {
		o.sendFromHome(to, m)
	} else {
		o.sendFromMember(m)
	}
}

// Stop protects the page in every mapping. The kernel refuses that while an event of one is unread: a child that has
// the page, or a new address, would be missed.
func (o memory) Stop(p coherence.Page, has coherence.Access) bool {
	if rest := o.pinned(p); rest > 0 {
		o.stall(rest)
		return false
	}
	if has != coherence.Write {
		return true
	}
	for _, m := range o.mappings {
		if err := m.protect(p); err != nil {
			o.stall(minPin)
			return false
		}
	}
	return true
}

func (o *Object) stall(d time.Duration) {
	o.s.stalled[o] = true
	o.s.wakeIn(d)
}

// Get is good until the next call. A member calls it only to give up write access.
func (o memory) Get(p coherence.Page) ([]byte, bool) {
	data, ok := o.readPage(p)
	if o.stay.resumable {
		o.recordReturn(p, data, ok)
	}
	return data, ok
}

func (o *Object) readPage(p coherence.Page) ([]byte, bool) {
	n, err := unix.Pread(o.fd, o.s.scratch[:], int64(p)*pageSize)
	if err != nil {
		o.withhold(p, "cannot read the page", err)
		return nil, false
	}
	if data := o.s.scratch[:n]; bytes.Count(data, []byte{0}) < n {
		return data, true
	}
	return nil, true
}

func (o *Object) withhold(p coherence.Page, why string, err error) {
	o.s.h.Log.Error("cannot send a page of shared memory to another node; accessing it there raises SIGBUS",
		"op", "dsm",
		"object", o.Key.Name, "offset", uint64(p)*pageSize, "why", why, "err", err)
}

func (o memory) Put(p coherence.Page, data []byte) bool {
	var err error
	if at := uint64(p) * pageSize; at < o.size {
		if len(data) < pageSize {
			o.punch(int64(at), pageSize)
		}
		if data = data[:min(uint64(len(data)), o.size-at)]; len(data) > 0 {
			_, err = o.file.WriteAt(data, int64(at))
		}
	}
	if err == nil && o.atHome() {
		err = o.mark(p, 0)
		o.endTransit(p)
		for _, v := range o.visits {
			delete(v.loans, p)
		}
	}
	if err != nil {
		o.s.h.Log.Error("cannot store a page of shared memory; accessing it raises SIGBUS", "op", "dsm",
			"object", o.Key.Name, "offset", uint64(p)*pageSize, "err", err)
	}
	return err == nil
}

// Leaves ensures that sendFromHome, which knows the recipient, can mark the page.
func (o memory) Leaves(p coherence.Page) bool {
	err := o.mark(p, 0)
	if o.box == nil {
		err = errors.New("PID 1 has not stored the object")
	}
	if err != nil {
		o.withhold(p, "cannot record the transfer for a restart of iod", err)
	}
	return err == nil
}

func (o memory) Drop(p coherence.Page) {
	if !o.atHome() { // else sendFromHome does it
		o.drop(p)
	}
}

func (o *Object) drop(p coherence.Page) {
	o.punch(int64(p)*pageSize, pageSize)
	o.doubt()
}

// punch takes bytes out of the file, and out of all page tables. Only a seal would prevent that, and create has
// looked.
func (o *Object) punch(at, size int64) { punch(o.fd, at, size) }

func punch(fd int, at, size int64) {
	for errors.Is(unix.Fallocate(fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, at, size), unix.EINTR) {
	}
}

func (o memory) Truncate(size uint64) {
	if size < o.size {
		for _, v := range o.visits {
			maps.DeleteFunc(v.loans, func(p coherence.Page, _ uint64) bool { return p >= coherence.Pages(size) })
		}
	}
	if size < o.size && !o.atHome() { // else a restart could return the removed pages as zeros
		_ = o.marks.Truncate(int64(coherence.Pages(size))) // repeated and checked below
	}
	err := unix.Ftruncate(o.fd, int64(size))
	if o.size = size; o.marks != nil && err == nil {
		err = o.marks.Truncate(int64(coherence.Pages(size)))
	}
	if from, _ := o.journal.shrink(); from != 0 {
		_ = o.journal.setShrink(0, 0) // it has succeeded before
	}
	if err != nil {
		o.s.h.Log.Error("cannot resize shared memory", "op", "dsm", "object", o.Key.Name, "size", size, "err", err)
	}
}

func (o memory) Arrived(p coherence.Page, ok bool) {
	if o.stay.granted {
		o.recordGrant(p, ok)
	}
	waiters := o.waiting[p]
	delete(o.waiting, p)
	for _, w := range waiters {
		w(ok)
	}
}

func (o memory) Resized() {
	if len(o.resizes) > 0 {
		*o.resizes[0], o.resizes = true, o.resizes[1:]
		o.announce()
	}
}
