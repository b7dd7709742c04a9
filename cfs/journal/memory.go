// Package journal provides memory that outlives its process: a shared mapping of a memfd_create(2) file, which a file
// descriptor store holds for the next process. A Log is a ring buffer of records. A Table is a map that is written
// often and read once. Replies stores the results of requests, in memory that its caller maps.
//
// The process may be killed between any two instructions. A change is therefore written to unused space first, and
// then published by one atomic store to the state in the header. Data that the state refers to must never be
// overwritten. Opening a file validates all of it, and fails if the file is corrupt or has a different version.
//
// The package has no goroutines or locks. The caller serialises calls, and only one process uses a file at a time. A
// Log holds at most 16 GiB, and a Table 1 GiB of live entries. Both allocate memory as they grow.
package journal

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// The header: 7 bytes of magic, one of the version, and the state.
const (
	headerSize = 4096
	stateAt    = 8
	maxBody    = 16 << 30
)

var errDamaged = errors.New("the file is damaged")

// memory is a mapped file.
type memory struct {
	file *os.File
	all  []byte
	body []byte // behind the header
}

// create makes memory with a body of size bytes and a state of 0.
func create(name, magic string, size int) (memory, error) {
	f, err := sys.MemoryFile(name, unix.MFD_ALLOW_SEALING, []byte(magic))
	if err != nil {
		return memory{}, err
	}
	err = f.Truncate(int64(headerSize + size))
	if err == nil { // a page that is cut off later would be a SIGBUS
		_, err = unix.FcntlInt(f.Fd(), unix.F_ADD_SEALS, unix.F_SEAL_SHRINK|unix.F_SEAL_GROW)
	}
	var m memory
	if err == nil {
		m, err = open(f, magic)
	}
	if err != nil {
		_ = f.Close()
	}
	return m, err
}

func open(f *os.File, magic string) (memory, error) {
	info, err := f.Stat()
	if err != nil {
		return memory{}, err
	}
	if info.Size() <= headerSize || info.Size() > headerSize+maxBody {
		return memory{}, fmt.Errorf("%w: it has %d bytes", errDamaged, info.Size())
	}
	all, err := unix.Mmap(int(f.Fd()), 0, int(info.Size()), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return memory{}, os.NewSyscallError("mmap", err)
	}
	if found := string(all[:stateAt]); found != magic {
		_ = unix.Munmap(all)
		return memory{}, fmt.Errorf("its kind and version are %q, not %q", found, magic)
	}
	_ = unix.Madvise(all, unix.MADV_DONTDUMP) // a core dump would fill the holes
	return memory{f, all, all[headerSize:]}, nil
}

func (m *memory) state() uint64 { return uint64(sys.LoadKept(m.all[stateAt:])) }

func (m *memory) publish(state uint64) { sys.StoreKept(m.all[stateAt:], int64(state)) }

// allocate maps the pages of a part of the body. If that fails, they are mapped on first use.
func (m *memory) allocate(from, to int) {
	_ = unix.Madvise(m.all[(headerSize+from)&^(os.Getpagesize()-1):headerSize+to], unix.MADV_POPULATE_WRITE)
}

// free gives back the memory of a part of the body. If that fails, it only stays in use.
func (m *memory) free(from, to int) {
	const mode = unix.FALLOC_FL_PUNCH_HOLE | unix.FALLOC_FL_KEEP_SIZE
	_ = unix.Fallocate(int(m.file.Fd()), mode, int64(headerSize+from), int64(to-from))
}

func (m *memory) unmap() error {
	all := m.all
	m.all, m.body = nil, nil
	return os.NewSyscallError("munmap", unix.Munmap(all))
}

func (m *memory) close() error { return errors.Join(m.unmap(), m.file.Close()) }
