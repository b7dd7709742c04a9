package journal

import (
	"encoding/binary"
	"fmt"
	"iter"
	"math"
	"os"
)

// A record is a word with its length, and its bytes, padded to whole words. The state is where the oldest record
// begins and where the newest ends, in words, 32 bits each. They are equal only in an empty log, and then 0.
const (
	logMagic = "cfs-log1"
	word     = 8
	wrapped  = math.MaxUint64 // for a length: the next record is at the start
	keptWarm = 1 << 20        // bytes that Shrink leaves
	growStep = 128 << 10      // bytes that a growing log allocates ahead
)

// Log is a ring of records, each of them contiguous in memory.
type Log struct {
	mem         memory
	first, last int // the state, in bytes
	touched     int // no memory is in use behind it
}

// CreateLog makes an empty log of size bytes, rounded up to a multiple of 8. A record takes 8 to 15 more than it has.
func CreateLog(size int) (*Log, error) {
	if size <= 0 || size > maxBody {
		return nil, fmt.Errorf("create a journal: the size %d is not between 1 and %d", size, maxBody)
	}
	mem, err := create("cfs-log", logMagic, padded(size))
	if err != nil {
		return nil, fmt.Errorf("create a journal: %w", err)
	}
	return &Log{mem: mem}, nil
}

// OpenLog opens the log that another process has left. Unless it fails, the file is the log's from now on.
func OpenLog(f *os.File) (*Log, error) {
	mem, err := open(f, logMagic)
	if err != nil {
		return nil, fmt.Errorf("open the journal %s: %w", f.Name(), err)
	}
	state := mem.state()
	l := &Log{mem: mem, first: int(state>>32) * word, last: int(uint32(state)) * word, touched: len(mem.body)}
	if !l.sound() {
		_ = mem.unmap()
		return nil, fmt.Errorf("open the journal %s: %w", f.Name(), errDamaged)
	}
	return l, nil
}

// sound reports whether the records lead from the first to the last.
func (l *Log) sound() bool {
	if l.Size()%word != 0 || l.first >= l.Size() || l.last > l.Size() || (l.last == 0 || l.first == l.last) &&
		l.first+l.last != 0 {
		return false
	}
	for at, wraps := l.first, l.last < l.first; at != l.last; {
		end := l.last
		if wraps {
			end = l.Size()
		}
		if wraps && at != l.first && l.atEnd(at) {
			at, wraps = 0, false
			continue
		}
		if l.length(at) > uint64(end-at-word) {
			return false
		}
		at += word + padded(int(l.length(at)))
	}
	return true
}

// File is what a keeper must hold. It stays the log's.
func (l *Log) File() *os.File { return l.mem.file }

// Append adds head and data as one record, or reports that there is no room. The record lies in the log: it may be
// changed in place, and is valid until it is trimmed.
func (l *Log) Append(head, data []byte) (record []byte, ok bool) {
	n := len(head) + len(data)
	at, ok := l.place(n)
	if !ok {
		return nil, false
	}
	if at != l.last && l.last < l.Size() {
		binary.LittleEndian.PutUint64(l.mem.body[l.last:], wrapped)
		l.touched = max(l.touched, l.last+word)
	}
	l.grow(at + word + padded(n))
	binary.LittleEndian.PutUint64(l.mem.body[at:], uint64(n))
	record = l.record(at)
	copy(record[copy(record, head):], data)
	l.publish(l.first, at+word+padded(n))
	return record, true
}

// grow allocates the memory before end and some more, which is faster than a fault for each page.
func (l *Log) grow(end int) {
	if end > l.touched {
		end = min(end+growStep, l.Size())
		l.mem.allocate(l.touched, end)
		l.touched = end
	}
}

// Fits reports whether there is room for a record of n bytes.
func (l *Log) Fits(n int) bool {
	_, ok := l.place(n)
	return ok
}

// place is where a record of n bytes would begin. It never reaches the oldest one: that would look empty.
func (l *Log) place(n int) (at int, ok bool) {
	if n < 0 || n > l.Size() {
		return 0, false
	}
	need := word + padded(n)
	switch {
	case l.last < l.first:
		return l.last, l.last+need < l.first
	case l.last+need <= l.Size():
		return l.last, true
	}
	return 0, need < l.first
}

// Records is the records as Append returned them, oldest first. The log must not be trimmed meanwhile.
func (l *Log) Records() iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		for at := l.first; at != l.last && yield(l.record(at)); {
			at = l.next(at)
		}
	}
}

// Trim drops the oldest n records, or all if there are fewer. An empty log begins at its start again.
func (l *Log) Trim(n int) {
	at := l.first
	for ; n > 0 && at != l.last; n-- {
		at = l.next(at)
	}
	if at == l.last {
		l.publish(0, 0)
	} else {
		l.publish(at, l.last)
	}
}

// Used is the bytes from the oldest record to the end of the newest.
func (l *Log) Used() int {
	if l.last < l.first {
		return l.Size() - l.first + l.last
	}
	return l.last - l.first
}

// Size is the bytes of the ring.
func (l *Log) Size() int { return len(l.mem.body) }

// Grown reports whether the log has more memory than Shrink leaves.
func (l *Log) Grown() bool { return l.touched > keptWarm }

// Shrink gives back the memory of an empty log, but for its first MiB. It does nothing to one that has records.
func (l *Log) Shrink() {
	if l.Used() == 0 && l.Grown() {
		l.mem.free(keptWarm, l.Size())
		l.touched = keptWarm
	}
}

// Close unmaps the log, and so its records, and closes its file. What a keeper holds stays.
func (l *Log) Close() error { return l.mem.close() }

func (l *Log) publish(first, last int) {
	l.first, l.last = first, last
	l.mem.publish(uint64(first/word)<<32 | uint64(last/word))
}

func (l *Log) length(at int) uint64 { return binary.LittleEndian.Uint64(l.mem.body[at:]) }

func (l *Log) record(at int) []byte {
	end := at + word + int(l.length(at))
	return l.mem.body[at+word : end : end]
}

func (l *Log) atEnd(at int) bool { return at == l.Size() || l.length(at) == wrapped }

// next is where the record after the one at a place begins, or last.
func (l *Log) next(at int) int {
	at += word + padded(int(l.length(at)))
	if at != l.last && l.atEnd(at) {
		return 0
	}
	return at
}

func padded(n int) int { return (n + word - 1) &^ (word - 1) }
