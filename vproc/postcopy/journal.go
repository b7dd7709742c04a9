package postcopy

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"os"
	"slices"

	"ssi/internal/sys"
	"ssi/internal/wire"
)

// A journal is a memory file from which the next daemon rebuilds a space: a snapshot, followed by the changes since.
// It has every event, but may omit pages that have arrived, because the kernel never replaces a page that is present.
// A nil journal records nothing.
type journal struct {
	file    *os.File
	base    int64 // random, so that a position identifies its journal
	entries int64
	limit   int64 // the number of entries at which a new snapshot is due
	failed  func(error)
}

// entry is the unit of a journal. None crosses a page boundary, so a kill cannot leave part of one.
type entry struct {
	Kind uint32 // a userfaultfd event, or one of the kinds below
	Move uint32
	Args [3]uint64
}

const entrySize = 32

// Kinds of entries, and their arguments.
const (
	entryHead    = 0x100 + iota // journal.base; Move is space.moves
	entryWindow                 // start, end, from; Move is window.move
	entryLacks                  // a chunk
	entryArrived                // a chunk
	entrySettled
)

// spareEntries is how far a journal may grow beyond twice its snapshot.
const spareEntries = 1024

func eventEntry(m sys.UserfaultMessage) entry { return entry{Kind: uint32(m.Event), Args: m.Args} }

func chunkEntry(kind uint32, c chunk) entry { return entry{Kind: kind, Args: [3]uint64{c.At, c.Pages}} }

// append is wire.Append without reflection, since the first snapshot is written while the process is frozen.
func (e entry) append(b []byte) []byte {
	b = binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32(b, e.Kind), e.Move)
	for _, arg := range e.Args {
		b = binary.BigEndian.AppendUint64(b, arg)
	}
	return b
}

// newJournal writes a snapshot of s. The journal calls failed for each entry that it cannot add.
func newJournal(s *space, failed func(error)) (j *journal, err error) {
	n := int64(1 + len(s.windows) + len(s.lacks))
	j = &journal{base: rand.Int64N(1 << 62), entries: n, limit: 2*n + spareEntries, failed: failed}
	b := entry{entryHead, uint32(s.moves), [3]uint64{uint64(j.base)}}.append(make([]byte, 0, n*entrySize))
	for _, w := range s.windows {
		b = entry{entryWindow, uint32(w.move), [3]uint64{w.start, w.end, w.from}}.append(b)
	}
	for at, lacks := range s.lacks {
		b = chunkEntry(entryLacks, chunk{at, lacks}).append(b)
	}
	if j.file, err = sys.MemoryFile("ssi-pull-journal", 0, b); err != nil {
		return nil, fmt.Errorf("create the post-copy journal: %w", err)
	}
	return j, nil
}

// position identifies the next entry among those of all journals.
func (j *journal) position() int64 {
	if j == nil {
		return 0
	}
	return j.base + j.entries
}

func (j *journal) add(e entry) {
	if j == nil {
		return
	}
	if _, err := j.file.WriteAt(e.append(nil), j.entries*entrySize); err != nil {
		j.failed(err)
	}
	j.entries++
}

func (j *journal) full() bool { return j != nil && j.entries >= j.limit }

func (j *journal) close() {
	if j != nil {
		_ = j.file.Close()
	}
}

var errBadJournal = errors.New("malformed post-copy journal")

// replay rebuilds an empty space from a journal's file, and returns the journal's position.
func (s *space) replay(file io.ReaderAt) (position int64, err error) {
	data, err := io.ReadAll(io.NewSectionReader(file, 0, math.MaxInt64))
	if err != nil {
		return 0, err
	}
	var e entry
	if len(data) < entrySize || !wire.Decode(data[:entrySize], &e) || e.Kind != entryHead {
		return 0, errBadJournal
	}
	s.moves, position = int(e.Move), int64(e.Args[0])+int64(len(data)/entrySize)
	for b := range slices.Chunk(data[entrySize:], entrySize) {
		if !wire.Decode(b, &e) {
			return 0, errBadJournal
		}
		switch a := e.Args; e.Kind {
		case entryWindow:
			s.windows = append(s.windows, window{a[0], a[1], a[2], int(e.Move)})
		case entryLacks:
			s.lacks.add(chunk{a[0], a[1]})
		case entryArrived:
			s.lacks.removeChunk(chunk{a[0], a[1]})
		case entrySettled:
			s.flatten()
		case sys.EventFork, sys.EventRemap, sys.EventRemove, sys.EventUnmap:
			s.note(sys.UserfaultMessage{Event: byte(e.Kind), Args: a})
		default:
			return 0, errBadJournal
		}
	}
	return position, nil
}
