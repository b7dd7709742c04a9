package postcopy

import (
	"encoding/binary"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/sys"
)

// label identifies a transfer. It begins the first file of each stored set.
type label struct {
	Token Token
	From  id.Node // for a loan, the target
	PID   int32   // 0 for a loan
}

// A record is the state of a Pull that outlives the daemon, apart from its journals. It is a shared mapping of the
// file with the label. Pull.mu guards it.
type record struct {
	file *os.File
	mem  []byte
}

// Offsets in a record.
const (
	flagsAt    = 24
	positionAt = 32 // the journal position for the message
	messageAt  = 40 // the last message from a userfaultfd
	childAt    = messageAt + 8
	recordSize = messageAt + 32
)

// Flags of a record.
const (
	flagRuns       = 1 << iota // Runs was called
	flagLost                   // the next daemon must kill the processes
	flagSuperseded             // a later Pull has the same token
)

// openRecord takes the file of a label. After an error, the record is private to this daemon and has flagLost.
func openRecord(file *os.File) (*record, error) {
	r := &record{file: file}
	err := file.Truncate(recordSize)
	if err == nil { // locked, because a kill during a page fault in receive would lose the message
		r.mem, err = unix.Mmap(int(file.Fd()), 0, recordSize, unix.PROT_READ|unix.PROT_WRITE,
			unix.MAP_SHARED|unix.MAP_LOCKED)
	}
	if err != nil {
		r.mem = make([]byte, recordSize)
		r.set(flagLost)
		return r, fmt.Errorf("map the post-copy record: %w", err)
	}
	return r, nil
}

func (r *record) close() { _, _ = unix.Munmap(r.mem), r.file.Close() }

func (r *record) has(flag int64) bool { return sys.LoadKept(r.mem[flagsAt:])&flag != 0 }

func (r *record) set(flag int64) { sys.StoreKept(r.mem[flagsAt:], sys.LoadKept(r.mem[flagsAt:])|flag) }

// receive reads the next message of an address space. The kernel writes it to the record, so a crash cannot lose it.
// The caller must add an event to the journal before it calls receive again.
func (r *record) receive(s *space) (sys.UserfaultMessage, error) {
	sys.StoreKept(r.mem[messageAt:], 0)
	sys.StoreKept(r.mem[childAt:], -1)
	sys.StoreKept(r.mem[positionAt:], s.journal.position())
	if _, err := unix.Read(int(s.uffd), r.mem[messageAt:]); err != nil {
		return sys.UserfaultMessage{}, err
	}
	return r.message(), nil
}

func (r *record) message() (m sys.UserfaultMessage) {
	_, _ = binary.Decode(r.mem[messageAt:], binary.NativeEndian, &m) // the sizes are equal
	return m
}

// pending returns the message, if any, that was received for a journal that ends at position, but not added to it.
func (r *record) pending(position int64) sys.UserfaultMessage {
	if sys.LoadKept(r.mem[positionAt:]) != position {
		return sys.UserfaultMessage{}
	}
	return r.message()
}
