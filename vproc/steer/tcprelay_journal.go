package steer

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// A relay's journal is a sparse memory file with a journalHeader and the buffers of both directions. It is consistent
// at every instant, so the next daemon can continue from it. See docs/decisions/0067-relays-survive-rexecd.md.

const (
	// journalVersion changes with the layout of journalHeader.
	journalVersion = 1
	headerSize     = 4096
	// maxBuffer limits a buffer, and is the distance between the parts of the file.
	maxBuffer = 1 << 30
)

type journalHeader struct {
	committed atomic.Bool // the migration that created the relay has been committed
	in, out   directionHeader
}

type directionHeader struct {
	current  atomic.Uint64 // its lowest bit selects a cursor
	cursors  [2]cursor
	capacity int // of the buffer

	// The result of cursor.call, which the kernel or a deputy stores.
	message         sys.Mmsg
	offset          int64
	started, result [8]byte
}

// cursor is the state of a direction.
type cursor struct {
	start, end int  // the part of the buffer that was read and is not completely written
	done       int  // bytes of the first message that are written
	staged     int  // bytes after those that are also in the staging pipe
	size       int  // bytes that callSplice or callSpliceStaged is to read
	call       call // has begun, and the other fields do not include its result
	ended      bool // nothing more is to be read
	over       bool // nor to be written
}

// direction is the data on its way from one end of a relay to the other.
type direction struct {
	cursor // a copy of the current one; changes take effect with save
	head   *directionHeader
	file   int
	base   int64 // offset of the buffer in the file
	buffer []byte
}

func (r *tcpRelay) createJournal() (err error) {
	if r.journal, err = unix.MemfdCreate("ssi-relay", unix.MFD_CLOEXEC); err == nil {
		err = cmp.Or(unix.Ftruncate(r.journal, 3*maxBuffer), r.lockJournal())
	}
	if err != nil {
		return fmt.Errorf("create a relay's journal: %w", err)
	}
	return r.mapJournal()
}

// lockJournal takes a POSIX lock, which lasts until this process and its deputies have exited.
func (r *tcpRelay) lockJournal() error {
	return unix.FcntlFlock(uintptr(r.journal), unix.F_SETLK, &unix.Flock_t{Type: unix.F_WRLCK})
}

func (r *tcpRelay) mapJournal() (err error) {
	if r.header, err = mapShared(r.journal, 0, headerSize); err != nil {
		return err
	}
	return cmp.Or(r.in.open(&r.head().in, r.journal, maxBuffer), r.out.open(&r.head().out, r.journal, 2*maxBuffer))
}

func (r *tcpRelay) head() *journalHeader { return sys.Overlay[journalHeader](r.header) }

func (d *direction) open(head *directionHeader, file int, base int64) error {
	*d = direction{cursor: head.cursors[head.current.Load()&1], head: head, file: file, base: base}
	return d.grow(head.capacity)
}

// save makes the changes to the cursor persistent, all at once.
func (d *direction) save() {
	d.head.cursors[^d.head.current.Load()&1] = d.cursor
	d.head.current.Add(1)
}

// set replaces the cursor, and so discards the pending data.
func (d *direction) set(c cursor) {
	d.cursor = c
	d.save()
}

func (d *direction) pending() []byte { return d.buffer[d.start:d.end] }

func (d *direction) grow(size int) error {
	if size <= len(d.buffer) {
		return nil
	} else if size > maxBuffer {
		return errors.New("a relay's buffer is full")
	}
	mem, err := mapShared(d.file, d.base, (size+chunk-1)/chunk*chunk)
	if err == nil {
		unmap(&d.buffer)
		d.buffer, d.head.capacity = mem, len(mem)
	}
	return err
}

// room returns n bytes that follow the pending ones. It invalidates other slices of the buffer.
func (d *direction) room(n int) ([]byte, error) {
	if d.start > d.end-d.start { // a copy that overlaps would destroy the saved state
		d.start, d.end = 0, copy(d.buffer, d.pending())
		d.save()
	}
	if err := d.grow(d.end + n); err != nil {
		return nil, err
	}
	return d.buffer[d.end:][:n], nil
}

// add makes n bytes of the room pending. A message has left space for its length.
func (d *direction) add(n int, message bool) {
	if message {
		binary.BigEndian.PutUint32(d.buffer[d.end:], uint32(n))
		n += lengthSize
	}
	d.end += n
}

// load appends data from another relay.
func (d *direction) load(data []byte) error {
	room, err := d.room(len(data))
	d.add(copy(room, data), false)
	d.save()
	return err
}

// remove discards n bytes that were written. Lengths of messages do not count, and 0 stands for an empty message.
func (d *direction) remove(n int, messages bool) {
	if !messages {
		d.start += n
		return
	}
	for d.done += n; ; {
		message, _, whole := cutMessage(d.pending())
		if !whole || d.done < len(message) {
			return
		}
		if d.start, d.done = d.start+lengthSize+len(message), d.done-len(message); d.done == 0 {
			return
		}
	}
}

// cutMessage splits b after its first message, if that is complete.
func cutMessage(b []byte) (message, rest []byte, whole bool) {
	if len(b) < lengthSize {
		return nil, b, false
	}
	n := lengthSize + int(binary.BigEndian.Uint32(b))
	if n > len(b) {
		return nil, b, false
	}
	return b[lengthSize:n], b[n:], true
}
