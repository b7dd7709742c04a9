package server

import (
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"ssi/cfs/rpc"
	"ssi/internal/id"
	"ssi/internal/wire"
)

const (
	// failuresName is the file in rpc.StateDir that passes failures on to the next server. It is an array of slots.
	failuresName = "failures"
	slotSize     = 64
	// syncSlot holds a storedHeader.
	syncSlot = 0
	// minSlots are written in advance, because most writes fail when the disk is full; see also reserveSlots.
	minSlots = 1024
)

// storedHeader is the content of the syncSlot.
type storedHeader struct {
	SyncFailure uint64
	Boot        uint64 // of the server that wrote it
	InheritedAt int64
	Writers     writerSet
	_           [slotSize - 24 - len(writerSet{})]byte
}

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
	broken bool     // an access to the file has failed
	batch  *os.File // see batchSlots
	// urgent counts the writes that cannot wait for a checkpoint. synced is how many of them are on the disk.
	urgent, synced uint64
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
	if s.slots.batch != nil {
		return use(s.slots.batch)
	}
	f, err := s.openFailureFile(flags)
	if err != nil {
		return err
	}
	return errors.Join(use(f), f.Close())
}

func (s *Server) openFailureFile(flags int) (*os.File, error) {
	fd, err := unix.Openat(s.state, failuresName, flags|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), failuresName), nil
}

// batchSlots keeps the file open for many writes, until end is called. Server.mu must stay locked meanwhile.
func (s *Server) batchSlots() (end func()) {
	outer := s.slots.batch
	s.slots.batch, _ = s.openFailureFile(unix.O_WRONLY) // else writeSlots gets the error
	return func() {
		_ = s.slots.batch.Close() // syncSlots gets any error
		s.slots.batch = outer
	}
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
	for slot := count - 1; slot > syncSlot; slot-- {
		var stored storedFailure
		wire.Decode(data[slot*slotSize:][:slotSize], &stored)
		switch h := string(stored.Handle[:min(int(stored.HandleLen), len(stored.Handle))]); {
		case !s.files.signed(h):
			s.slots.free = append(s.slots.free, slot)
		default:
			// After a power cut, a file can have two slots. Either may be the newer one.
			duplicate := s.failures[h] != nil
			s.dropFailure(h)
			f := &failure{id: stored.ID, errno: unix.Errno(stored.Errno), slot: slot}
			if s.failures[h] = f; duplicate {
				s.setFailure(h, f.errno, rpc.NewLossID())
			} else if stored.Reported {
				f.due = map[id.Node]bool{} // see resumeFailures
			}
		}
	}
	if count < minSlots {
		_ = s.withFailureFile(unix.O_WRONLY|unix.O_CREAT, reserveSlots) // the disk may be full already
		s.writeSlots(count, make([]byte, (minSlots-count)*slotSize))
	}
	var header storedHeader
	wire.Decode(data[:min(slotSize, len(data))], &header)
	s.syncFailure, s.inheritedAt = header.SyncFailure, header.InheritedAt
	s.loadWriters(header)
	return nil
}

// reserveSlots allocates space for maxFailures slots, but at most a thousandth of the disk.
func reserveSlots(f *os.File) error {
	const noCOW = 0x00800000 // FS_NOCOW_FL: otherwise Btrfs needs space for each write
	var st unix.Statfs_t
	fd := int(f.Fd())
	err := unix.Fstatfs(fd, &st)
	if st.Type == unix.BTRFS_SUPER_MAGIC {
		err = unix.IoctlSetPointerInt(fd, unix.FS_IOC_SETFLAGS, noCOW)
	}
	size := min((maxFailures+1)*slotSize, int64(st.Blocks)*st.Bsize/1000)
	return errors.Join(err, unix.Fallocate(fd, unix.FALLOC_FL_KEEP_SIZE, 0, size))
}

func (s *Server) storeHeader() {
	header := storedHeader{SyncFailure: s.syncFailure, Boot: s.boot, InheritedAt: s.inheritedAt, Writers: s.writers}
	s.writeSlots(syncSlot, wire.Append(nil, header))
}

// storeFailure writes the slot of a file's failure.
func (s *Server) storeFailure(h rpc.Handle, f *failure) {
	stored := storedFailure{ID: f.id, Errno: uint16(f.errno), Reported: f.due != nil}
	stored.HandleLen = uint8(copy(stored.Handle[:], h))
	if stored.Reported && !s.dueToSession(f) { // an evicted node may never return, and resumeFailures would repeat it
		stored = storedFailure{}
	}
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
	s.noteSlotError(err)
}

// syncSlots puts the urgent writes on the disk. It releases Server.mu.
func (s *Server) syncSlots() {
	urgent := s.slots.urgent
	if s.slots.synced == urgent || s.Lost() {
		return
	}
	err := s.withFailureFile(unix.O_RDONLY, func(f *os.File) error {
		s.mu.Unlock()
		defer s.mu.Lock()
		return s.syncCopies(unix.Fdatasync, int(f.Fd()))
	})
	if s.noteSlotError(err); err != nil {
		s.doubt(errno(err))
	}
	s.slots.synced = max(s.slots.synced, urgent)
}

// noteSlotError handles the result of an access to the file. The server continues, so that a full disk can be cleared.
func (s *Server) noteSlotError(err error) {
	if err != nil && !s.slots.broken {
		s.slots.broken = true
		s.config.Log.Warn("cannot record failed writes for the next server", "op", "cfs", "export", s.config.Dir,
			"err", err)
	}
}
