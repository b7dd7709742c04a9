package server

import (
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/internal/wire"
)

const (
	// failuresName is the file in rpc.StateDir that passes failures on to the next server. It is an array of slots.
	failuresName = "failures"
	slotSize     = 64
	// syncSlot holds Server.syncFailure.
	syncSlot = 0
	// reservedSlots are allocated in advance, because most writes fail when the disk is full.
	reservedSlots = 1024
)

// storedFailure is the content of a slot. The zero value marks a free slot.
type storedFailure struct {
	ID        uint64
	Errno     uint16
	Reported  bool
	HandleLen uint8
	Handle    [slotSize - 12]byte
}

// failureSlots allocates the slots after syncSlot.
type failureSlots struct {
	last   int
	free   []int
	broken bool // an access to the file has failed
}

func (t *failureSlots) take() (slot int) {
	if n := len(t.free); n > 0 {
		slot, t.free = t.free[n-1], t.free[:n-1]
		return slot
	}
	t.last++
	return t.last
}

// withFailureFile calls use with the file, unless the server has no state directory. The file does not stay open,
// because the disk could then not be remounted read-only.
func (s *Server) withFailureFile(flags int, use func(*os.File) error) error {
	if s.state < 0 {
		return nil
	}
	fd, err := unix.Openat(s.state, failuresName, flags|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return err
	}
	f := os.NewFile(uintptr(fd), failuresName)
	return errors.Join(use(f), f.Close())
}

// loadFailures reads the failures of the previous server, and reserves space for new ones.
func (s *Server) loadFailures() error {
	var data []byte
	err := s.withFailureFile(unix.O_RDONLY, func(f *os.File) (err error) {
		data, err = io.ReadAll(f)
		return err
	})
	if err != nil && !errors.Is(err, unix.ENOENT) {
		return fmt.Errorf("read the list of failed writes: %w", err)
	}
	count := len(data) / slotSize
	s.slots.last = max(count-1, syncSlot)
	for slot := count - 1; slot >= 0; slot-- {
		var stored storedFailure
		wire.Decode(data[slot*slotSize:][:slotSize], &stored)
		switch h := string(stored.Handle[:min(int(stored.HandleLen), len(stored.Handle))]); {
		case slot == syncSlot:
			s.syncFailure = stored.ID
		case !s.files.signed(h):
			s.slots.free = append(s.slots.free, slot)
		default:
			// After a power cut, a file can have two slots. Either may be the newer one.
			duplicate := s.failures[h] != nil
			s.dropFailure(h)
			f := &failure{id: stored.ID, errno: unix.Errno(stored.Errno), slot: slot}
			if s.failures[h] = f; duplicate {
				s.setFailure(h, f.errno)
			} else if stored.Reported {
				f.due = map[*session]bool{} // see resumeFailures
			}
		}
	}
	if count < reservedSlots {
		s.writeSlots(count, make([]byte, (reservedSlots-count)*slotSize))
	}
	return nil
}

// storeFailure writes the slot of a file's failure. The next checkpoint makes it survive a power cut.
func (s *Server) storeFailure(h rpc.Handle, f *failure) {
	stored := storedFailure{ID: f.id, Errno: uint16(f.errno), Reported: f.due != nil}
	stored.HandleLen = uint8(copy(stored.Handle[:], h))
	s.writeSlots(f.slot, wire.Append(nil, stored))
}

// dropFailure removes the failure of a file, if it has one.
func (s *Server) dropFailure(h rpc.Handle) {
	if f := s.failures[h]; f != nil {
		delete(s.failures, h)
		s.writeSlots(f.slot, make([]byte, slotSize))
		s.slots.free = append(s.slots.free, f.slot)
	}
}

func (s *Server) writeSlots(first int, data []byte) {
	if s.Lost() { // the clients replay their changes to the next server
		return
	}
	err := s.withFailureFile(unix.O_WRONLY|unix.O_CREAT, func(f *os.File) error {
		_, err := f.WriteAt(data, int64(first)*slotSize)
		return err
	})
	if err != nil && !s.slots.broken {
		s.slots.broken = true
		s.config.Log.Warn("cannot record failed writes for the next server", "op", "cfs", "export", s.config.Dir,
			"err", err)
	}
}
