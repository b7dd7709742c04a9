package journal

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/maphash"
	"iter"
	"os"
	"slices"
)

// The body of a table has two halves. Entries are appended to one; when it has doubled, the live ones are copied to
// the other. The state is the bytes in use, times two, plus the number of the half. An entry is the length of its key
// and a kind, 32 bits each, the key, and the value.
const (
	tableMagic = "cfs-map1"
	maxLive    = 1 << 30 // a third of a half: room to double, and to delete then
	minGrowth  = 1 << 18 // between two compactions
	entryHead  = 8
	deleted    = 1 // a kind; 0 is none, so that a hole is no entry
	hasValue   = 2 // and all kinds above: plus the length of the value
)

var errFull = errors.New("the journal table is full")

// Table is a map for the next process to read. Put and Delete take constant time on average.
type Table struct {
	mem       memory
	half, end int  // the state
	compacted int  // end after the last compaction
	limit     int  // end at which the next one is due
	full      bool // the last Put was refused
}

// CreateTable makes an empty table.
func CreateTable() (*Table, error) { return createTable(maxLive) }

func createTable(live int) (*Table, error) {
	mem, err := create("cfs-table", tableMagic, 2*3*live)
	if err != nil {
		return nil, fmt.Errorf("create a table: %w", err)
	}
	return &Table{mem: mem}, nil
}

// OpenTable opens the table that another process has left. Unless it fails, the file is the table's from now on.
func OpenTable(f *os.File) (*Table, error) {
	mem, err := open(f, tableMagic)
	if err != nil {
		return nil, fmt.Errorf("open the table %s: %w", f.Name(), err)
	}
	t := &Table{mem: mem, half: int(mem.state() & 1), end: int(mem.state() >> 1)}
	if !t.sound() {
		_ = mem.unmap()
		return nil, fmt.Errorf("open the table %s: %w", f.Name(), errDamaged)
	}
	t.freeOther() // a compaction may have been cut short
	return t, nil
}

// sound reports whether the entries lead to the end.
func (t *Table) sound() bool {
	if t.halfSize() > 3*maxLive || t.end > t.halfSize() {
		return false
	}
	for b := t.area(t.half)[:t.end]; len(b) > 0; b = b[entrySize(b):] {
		if len(b) < entryHead || kind(b) < deleted || entrySize(b) > len(b) {
			return false
		}
	}
	return true
}

// File is what a keeper must hold. It stays the table's.
func (t *Table) File() *os.File { return t.mem.file }

// Put sets the value of a key. It may fail once the live entries have more than 1 GiB, and changes nothing then.
func (t *Table) Put(key, value []byte) error { return t.add(key, value, hasValue+len(value)) }

// Delete removes a key, if it is there. It works in a table that is full, too.
func (t *Table) Delete(key []byte) error { return t.add(key, nil, deleted) }

func (t *Table) add(key, value []byte, kind int) error {
	need, put := entryHead+len(key)+len(value), kind != deleted
	if t.end+need > t.limit || put && t.full {
		t.compact()
		live := t.halfSize() / 3
		t.full = t.end+need > live
		if put && t.full || t.end+need > t.halfSize() {
			return fmt.Errorf("%w: %d bytes and %d more", errFull, t.end, need)
		}
		t.limit = min(2*(t.end+need)+min(minGrowth, live/4), t.halfSize())
	}
	b := t.area(t.half)[t.end:]
	binary.LittleEndian.PutUint32(b, uint32(len(key)))
	binary.LittleEndian.PutUint32(b[4:], uint32(kind))
	copy(b[entryHead:], key)
	copy(b[entryHead+len(key):], value)
	t.publish(t.half, t.end+need)
	return nil
}

// All is the keys and values as they are when the loop begins, in the order of their last Put. They are copies, and
// the loop may change the table.
func (t *Table) All() iter.Seq2[[]byte, []byte] {
	return func(yield func(key, value []byte) bool) {
		var entries [][]byte
		for e := range t.live() {
			entries = append(entries, bytes.Clone(e))
		}
		for _, e := range entries {
			if key := keyOf(e); !yield(key, e[entryHead+len(key):]) {
				return
			}
		}
	}
}

// Close unmaps the table and closes its file. What a keeper holds stays.
func (t *Table) Close() error { return t.mem.close() }

// live is the last entry of each key, unless that deletes it. Its index has only places, so it copies no key.
func (t *Table) live() iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		b, n := t.area(t.half)[:t.end], 0
		for at := 0; at < len(b); at += entrySize(b[at:]) {
			n++
		}
		index, seed := make([]uint32, 2*n), maphash.MakeSeed() // open addressing; a place plus 1
		for at := 0; at < len(b); at += entrySize(b[at:]) {
			key := keyOf(b[at:])
			i := maphash.Bytes(seed, key) % uint64(len(index))
			for index[i] != 0 && !bytes.Equal(key, keyOf(b[index[i]-1:])) {
				i = (i + 1) % uint64(len(index))
			}
			index[i] = uint32(at) + 1
		}
		index = slices.DeleteFunc(index, func(at uint32) bool { return at == 0 })
		slices.Sort(index)
		for _, at := range index {
			if e := b[at-1:]; kind(e) != deleted && !yield(e[:entrySize(e)]) {
				return
			}
		}
	}
}

func (t *Table) compact() {
	if t.end == t.compacted {
		return
	}
	other, end := t.area(1-t.half), 0
	for e := range t.live() {
		end += copy(other[end:], e)
	}
	t.publish(1-t.half, end)
	t.compacted = end
	t.freeOther()
}

func (t *Table) publish(half, end int) {
	t.half, t.end = half, end
	t.mem.publish(uint64(end)<<1 | uint64(half))
}

func (t *Table) halfSize() int { return len(t.mem.body) / 2 }

func (t *Table) area(half int) []byte { return t.mem.body[half*t.halfSize():][:t.halfSize()] }

func (t *Table) freeOther() { t.mem.free((1-t.half)*t.halfSize(), (2-t.half)*t.halfSize()) }

func keyLen(entry []byte) int { return int(binary.LittleEndian.Uint32(entry)) }

func kind(entry []byte) int { return int(binary.LittleEndian.Uint32(entry[4:])) }

func keyOf(entry []byte) []byte { return slices.Clip(entry[entryHead:][:keyLen(entry)]) }

func entrySize(entry []byte) int { return entryHead + keyLen(entry) + max(kind(entry)-hasValue, 0) }
