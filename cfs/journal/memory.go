// Package journal is memory that outlives its process: a file of memfd_create(2), mapped shared, that a keeper holds
// for the next process. A Log is a ring of records; a Table is a map that is written often and read once.
//
// The process may be killed between any two instructions. So a change is first written where no reader looks, and
// then published by one atomic store of the state in the header; nothing that the state names may be overwritten.
// What is opened is checked whole, and refused if it is damaged or of another version.
//
// There is no lock and no goroutine: the caller serialises the calls, and one process at a time uses a file. A log
// has at most 16 GiB, a table 1 GiB of live entries. Both take memory only for what was written.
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

var errDamaged = errors.New("it is damaged")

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
