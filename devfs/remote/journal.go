package remote

import (
	"os"
	"sync"

	"golang.org/x/sys/unix"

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

// journal is what the last requests of a session have done, in memory that outlives the role. Only what was used of it
// takes room.
type journal struct {
	mem []byte

	mu    sync.Mutex
	busy  [notes]bool
	order [notes]uint64 // in which they were used
	count uint64
}

// note is the place of one request: its ID, its result, and what it has read.
type note struct {
	j  *journal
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

func openJournal(f *os.File) (*journal, error) {
	mem, err := unix.Mmap(int(f.Fd()), 0, journalSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return nil, err
	}
	j := &journal{mem: mem}
	for at := range notes { // IDs grow
		j.order[at] = note{j, at}.id()
		j.count = max(j.count, j.order[at])
	}
	return j, nil
}

// take finds the note of a request that has been here; else it is a new one, with the result EAGAIN: nothing is done.
// No more than notes requests may have one.
func (j *journal) take(id uint64) note {
	j.mu.Lock()
	defer j.mu.Unlock()
	n := note{j, -1}
	for at := range notes {
		if j.busy[at] {
			continue
		}
		if (note{j, at}).id() == id {
			n.at = at
			break
		}
		if n.at < 0 || j.order[at] < j.order[n.at] {
			n.at = at
		}
	}
	if n.id() != id {
		n.set(-int64(unix.EAGAIN))
		sys.StoreKept(j.mem[n.at*noteLen:], int64(id))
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

func (n note) id() uint64    { return uint64(sys.LoadKept(n.j.mem[n.at*noteLen:])) }
func (n note) result() int64 { return sys.LoadKept(n.j.mem[n.at*noteLen+8:]) }
func (n note) set(r int64)   { sys.StoreKept(n.j.mem[n.at*noteLen+8:], r) }
func (n note) data() []byte  { return n.j.mem[notesLen+n.at*MaxStream:][:MaxStream] }
