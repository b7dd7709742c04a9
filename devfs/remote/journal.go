package remote

import (
	"os"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/cfs/journal"
	"ssi/internal/sys"
)

const (
	// notes are twice the requests under way, so that an answer that was lost is there until it is asked for.
	notes       = 2 * maxCalls
	noteLen     = 16
	notesLen    = 4096
	journalSize = notesLen + notes*MaxStream

	// unknown is the result of a request while the driver has it.
	unknown = -int64(unix.EIO)
)

// replyCache holds the results of a session's latest requests, in a journal file that outlives the daemon. Only the
// pages that were written consume memory.
type replyCache struct {
	mem     []byte
	replies journal.Replies // the start of mem; the data of reads follows at notesLen

	mu    sync.Mutex
	busy  [notes]bool
	order [notes]uint64 // in which they were used
	count uint64
}

// note is the place of one request: its ID, its result, and what it has read.
type note struct {
	j  *replyCache
	at int
}

func newJournalFile() (*os.File, error) {
	f, err := sys.MemoryFile("journal of a device", 0, nil)
	if err != nil {
		return nil, err
	}
	if err := f.Truncate(journalSize); err != nil {
		_ = f.Close()
		return nil, err
	}
	return f, nil
}

func openJournal(f *os.File) (*replyCache, error) {
	mem, err := unix.Mmap(int(f.Fd()), 0, journalSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return nil, err
	}
	j := &replyCache{mem: mem, replies: journal.Replies{Mem: mem[:notes*noteLen], SlotSize: noteLen, ResultAt: 8}}
	for at, slot := range j.replies.All() { // IDs grow
		j.order[at] = slot.ID()
		j.count = max(j.count, j.order[at])
	}
	return j, nil
}

// take finds the note of a request that has been here; else it is a new one, with the result EAGAIN: nothing is done.
// No more than notes requests may have one.
func (j *replyCache) take(id uint64) note {
	j.mu.Lock()
	defer j.mu.Unlock()
	n := note{j, -1}
	for at := range notes {
		if j.busy[at] {
			continue
		}
		if j.replies.Slot(at).ID() == id {
			n.at = at
			break
		}
		if n.at < 0 || j.order[at] < j.order[n.at] {
			n.at = at
		}
	}
	if n.slot().ID() != id {
		n.slot().Claim(id, -int64(unix.EAGAIN))
	}
	j.busy[n.at] = true
	return n
}

func (n note) leave() {
	n.j.mu.Lock()
	defer n.j.mu.Unlock()
	n.j.count++
	n.j.busy[n.at], n.j.order[n.at] = false, n.j.count
}

func (n note) slot() journal.Slot { return n.j.replies.Slot(n.at) }
func (n note) result() int64      { return n.slot().Result() }
func (n note) set(r int64)        { n.slot().SetResult(r) }
func (n note) data() []byte       { return n.j.mem[notesLen+n.at*MaxStream:][:MaxStream] }
