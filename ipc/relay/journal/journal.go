package journal

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

const (
	formatVersion = 1
	// align is a multiple of every page size.
	align = 64 << 10
)

// header starts the file. It is followed by the read buffer and the log, which are mapped too, and then by the
// description, and the queue or the held replies.
type header struct {
	version, bufferSize, descriptionSize int64

	source      bool // see AddStage
	ended, lost atomic.Bool
	acked       atomic.Uint64
	out         versions[outbound]
	in          versions[Inbound]
	reads       readResults
	writes      writeResults
	datagrams   datagrams
	packets     bool  // see AddStage
	spliceAt    int64 // where a read from a pipe begins, from the start of the buffer; it changes only between reads
	movement    movement
	staged      int64 // what the staging pipe held at the start of the current read, if that is by read(2)
}

// versions is a value that changes in one store.
type versions[T any] struct {
	current atomic.Uint64
	copies  [2]T
}

func (v *versions[T]) get() T { return v.copies[v.current.Load()&1] }

func (v *versions[T]) update(change func(*T)) {
	next := &v.copies[^v.current.Load()&1]
	*next = v.get()
	change(next)
	v.current.Add(1)
}

// Files are the descriptors that are stored with a journal. A missing one is -1.
type Files struct {
	End  int // the socket or pipe
	Kept int // once End is closed, preserves the contents of a pipe or sends held replies
}

// Journal is the persistent state of one link.
type Journal struct {
	file             *os.File
	mem, buffer, log []byte
	head             *header
	stage            [2]int // a private pipe; -1 for sockets
	pool             *Pool  // takes the file after Close; may be nil

	mu sync.Mutex // guards head.in, head.out and changes of head.acked

	storing sync.Mutex
	box     *keeper.Box
}

// Create returns a Journal with a constant description. bufferSize limits one read, and is a multiple of 64 KiB.
func Create(description []byte, bufferSize int) (j *Journal, err error) {
	j = &Journal{stage: [2]int{-1, -1}}
	if j.file, err = sys.MemoryFile("ssi-relay", 0, nil); err == nil {
		err = errors.Join(j.lock(), j.mapMemory(bufferSize))
	}
	if err != nil {
		err = fmt.Errorf("create the journal: %w", err)
	} else {
		err = j.describe(description)
	}
	if err != nil {
		j.Close()
		return nil, err
	}
	return j, nil
}

// describe fills in the header of an unused file. Writing the description extends the file over the mapping.
func (j *Journal) describe(description []byte) error {
	if _, err := j.file.WriteAt(description, int64(len(j.mem))); err != nil {
		return fmt.Errorf("create the journal: %w", err)
	}
	j.head.version, j.head.bufferSize = formatVersion, int64(len(j.buffer))
	j.head.descriptionSize = int64(len(description))
	return nil
}

func mappedSize(bufferSize int) int { return align + 2*bufferSize + Window + overhead }

func (j *Journal) mapMemory(bufferSize int) (err error) {
	j.mem, err = unix.Mmap(j.fd(), 0, mappedSize(bufferSize), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err == nil {
		j.head, j.buffer, j.log = sys.Overlay[header](j.mem), j.mem[align:align+bufferSize], j.mem[align+bufferSize:]
	}
	return err
}

func (j *Journal) fd() int { return int(j.file.Fd()) }

// AddStage prepares a new Journal for ReadPipe or, if source is false, for WritePipe. With packets, each read
// and write is one packet; see O_DIRECT in pipe(2).
func (j *Journal) AddStage(source, packets bool) (err error) {
	var ends [2]int
	switch {
	case source:
		ends, err = sys.Pipe(sys.PipeBuffer)
	case packets:
		err = unix.Pipe2(ends[:], unix.O_CLOEXEC|unix.O_NONBLOCK|unix.O_DIRECT)
	default:
		err = unix.Pipe2(ends[:], unix.O_CLOEXEC|unix.O_NONBLOCK)
	}
	if err == nil {
		j.stage, j.head.source, j.head.packets = ends, source, packets
	}
	return err
}

// Source returns the argument of AddStage.
func (j *Journal) Source() bool { return j.head.source }

// Open returns the Journal in a stored set, whose files it takes. The caller owns the Files, also after an error.
func Open(set []*os.File) (j *Journal, files Files, description []byte, err error) {
	defer keeper.CloseAll(set[1:])
	j, files = &Journal{file: set[0], stage: [2]int{-1, -1}}, Files{-1, -1}
	slots := []*int{&files.End, &files.Kept, &j.stage[0], &j.stage[1]}
	if description, err = j.load(); err == nil && len(set) != 1+len(slots) {
		err = fmt.Errorf("it has %d files", len(set))
	}
	for i := 0; err == nil && i < len(slots); i++ {
		// Only the placeholder has seals to report. fstat(2) could wait for a file server.
		if _, other := unix.FcntlInt(set[1+i].Fd(), unix.F_GET_SEALS, 0); other != nil {
			*slots[i], err = unix.FcntlInt(set[1+i].Fd(), unix.F_DUPFD_CLOEXEC, 0)
		}
	}
	if err != nil {
		j.Close()
		return nil, files, nil, fmt.Errorf("open the journal: %w", err)
	}
	return j, files, description, nil
}

// load maps an existing file and returns its description.
func (j *Journal) load() ([]byte, error) {
	start := make([]byte, align)
	_, err := j.file.ReadAt(start, 0)
	info, failed := j.file.Stat()
	if err = errors.Join(err, failed); err != nil {
		return nil, err
	}
	h := sys.Overlay[header](start)
	at := int64(mappedSize(int(h.bufferSize)))
	if h.version != formatVersion || min(h.bufferSize, h.descriptionSize) <= 0 || h.bufferSize > info.Size() ||
		h.descriptionSize > info.Size()-at {
		return nil, errors.New("unsupported format")
	}
	description := make([]byte, h.descriptionSize)
	_, err = j.file.ReadAt(description, at)
	return description, errors.Join(err, j.mapMemory(int(h.bufferSize)))
}

// lock takes a POSIX lock, which lasts until all threads and deputies that share the descriptor table have exited.
func (j *Journal) lock() error {
	return unix.FcntlFlock(j.file.Fd(), unix.F_SETLK, &unix.Flock_t{Type: unix.F_WRLCK})
}

// Recover waits for the last calls of the previous daemon, and records their results.
func (j *Journal) Recover(ctx context.Context) error {
	for range retry.Until(ctx, time.Millisecond, 100*time.Millisecond) {
		if err := j.TryRecover(); !errors.Is(err, unix.EAGAIN) {
			return err
		}
	}
	return context.Cause(ctx)
}

// TryRecover is like Recover, but fails with EAGAIN instead of waiting.
func (j *Journal) TryRecover() error {
	if err := j.lock(); err != nil {
		return fmt.Errorf("lock the journal: %w", err)
	}
	return j.recoverWrite()
}

// Store puts the Journal and duplicates of files on a shelf. If old is not nil, it leaves the shelf in the same step.
func (j *Journal) Store(shelf *keeper.Shelf, files Files, old *Journal) (err error) {
	if old != nil {
		old.storing.Lock()
		j.box, old.box = old.box, nil
		old.storing.Unlock()
	}
	if j.box != nil {
		return j.box.ReplaceFDs(j.set(files)...)
	}
	j.box, err = shelf.PutFDs(j.set(files)...)
	return err
}

// Release removes Files.End from the store, and sets Files.Kept. After an error, nothing is stored.
func (j *Journal) Release(kept int) (err error) {
	j.storing.Lock()
	defer j.storing.Unlock()
	if j.box == nil {
		return nil
	}
	if err = j.box.ReplaceFDs(j.set(Files{-1, kept})...); err != nil {
		j.box.Drop()
		j.box = nil
	}
	return err
}

// set returns the descriptors that are stored. The memory file is the placeholder for missing ones.
func (j *Journal) set(files Files) []int {
	set := []int{j.fd(), files.End, files.Kept, j.stage[0], j.stage[1]}
	for i, fd := range set {
		if fd < 0 {
			set[i] = j.fd()
		}
	}
	return set
}

// Close removes the Journal from the store and frees it. It does nothing on a nil Journal.
func (j *Journal) Close() {
	if j == nil {
		return
	}
	j.storing.Lock()
	defer j.storing.Unlock()
	if j.box != nil {
		j.box.Drop()
		j.box = nil
	}
	pool := j.pool
	if j.pool = nil; !pool.put(j) {
		_, _, _, _ = unix.Munmap(j.mem), j.file.Close(), unix.Close(j.stage[0]), unix.Close(j.stage[1])
	}
}

// free returns a range of the file to the kernel. It then reads as zeros.
func (j *Journal) free(at, size int) {
	_ = unix.Fallocate(j.fd(), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, int64(at), int64(size))
}

func splice(from, to int, offset *int64, size int) (int, error) {
	for {
		if n, err := unix.Splice(from, nil, to, offset, size, unix.SPLICE_F_NONBLOCK); !errors.Is(err, unix.EINTR) {
			return int(max(n, 0)), err
		}
	}
}
