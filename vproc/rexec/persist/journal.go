package persist

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
	"ssi/internal/resume"
	"ssi/internal/sys"
	"ssi/vproc/rexec/protocol"
)

const formatVersion = 4

// The layout of the memory file. It starts with a header and ends with the description, which is not mapped.
const (
	backlogAt     = 2 << 10
	inputAt       = backlogAt + resume.Window
	inputSize     = 2 * protocol.StdinWindow // a migrated process also gets back the contents of its old pipe
	outputsAt     = inputAt + inputSize + backlogAt
	heldSignalsAt = outputsAt + outputCount*protocol.MaxData
	controlAt     = heldSignalsAt + 32*MaxHeldSignals
	descriptionAt = controlAt + protocol.HeadSize + protocol.MaxData
)

type header struct {
	version uint32
	current atomic.Uint32 // index in states; a change is prepared in the other State
	states  [2]State
	reads   [outputCount]lastRead
	calls   [callCount]lastCall
	request sys.Mmsg // see BeginSpawn
}

// Indexes in Files.
const (
	memory = iota
	Pidfd
	Stdin
	Stdout
	Stderr
	Control // the socket to the session leader
	Master
	Slave
	UnreadInput // the read end of Stdin, after SetHandover
	Spawn       // the connection to the spawn daemon, until there is a Pidfd
	Trampoline  // see package trampoline
	firstStage  // both ends of a staging pipe for each output, and then for the input
	fileCount   = firstStage + 2*(outputCount+1)
)

// Files are the files of a command. Those that it lacks are nil.
type Files [fileCount]*os.File

// Journal is the persistent state of one command. Update, Release, Drop and Close do nothing on a nil or closed
// Journal.
type Journal struct {
	mem  []byte
	head *header

	mu     sync.Mutex
	closed bool
	files  Files       // the Journal owns only its memory, its staging pipes, Control and Spawn
	box    *keeper.Box // nil unless the files are stored
}

// Create returns a Journal with a constant description. It takes ownership of files[Control].
func Create(description []byte, files Files) (j *Journal, err error) {
	j = &Journal{files: files}
	if j.files[memory], err = sys.MemoryFile("ssi-command", 0, nil); err == nil {
		_, err = j.files[memory].WriteAt(description, descriptionAt)
	}
	if err == nil {
		err = j.mapMemory()
	}
	if err != nil {
		j.Close()
		return nil, fmt.Errorf("create the journal: %w", err)
	}
	j.head.version = formatVersion
	return j, nil
}

// Open returns the Journal in a set of stored files. After an error, the caller must close the files.
func Open(set []*os.File) (j *Journal, description []byte, err error) {
	if len(set) != fileCount {
		return nil, nil, fmt.Errorf("open the journal: it has %d files instead of %d", len(set), fileCount)
	}
	j = &Journal{files: Files(set)}
	own, err := set[memory].Stat()
	if err == nil {
		description, err = io.ReadAll(io.NewSectionReader(set[memory], descriptionAt, math.MaxInt32))
	}
	if err == nil {
		err = j.mapMemory()
	}
	if err == nil && (len(description) == 0 || j.head.version != formatVersion) {
		err = errors.New("unsupported format")
	}
	if err == nil {
		err = j.settleCalls()
	}
	if err != nil {
		j.Close()
		return nil, nil, fmt.Errorf("open the journal: %w", err)
	}
	for i, f := range set {
		if info, err := f.Stat(); i != memory && err == nil && os.SameFile(info, own) { // see set
			_, j.files[i] = f.Close(), nil
		}
	}
	return j, description, nil
}

func (j *Journal) mapMemory() (err error) {
	j.mem, err = unix.Mmap(int(j.files[memory].Fd()), 0, descriptionAt, unix.PROT_READ|unix.PROT_WRITE,
		unix.MAP_SHARED)
	if err == nil {
		j.head = sys.Overlay[header](j.mem[:backlogAt])
	}
	return err
}

// set returns the files to store. The memory file takes the place of each missing one. j.mu must be held.
func (j *Journal) set() []*os.File {
	set := j.files
	for i, f := range set {
		if f == nil {
			set[i] = set[memory]
		}
	}
	return set[:]
}

// Store makes the Journal available to the next rexecd. From then on, call Release or Drop before closing a file.
func (j *Journal) Store(store *keeper.Shelf) (err error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.box, err = store.Put(j.set()...)
	return err
}

// storeAgain replaces the stored files. If that fails, the command cannot be resumed. j.mu must be held.
func (j *Journal) storeAgain() {
	if j.box != nil && j.box.Replace(j.set()...) != nil {
		j.box.Drop()
		j.box = nil
	}
}

// Files returns the command's files.
func (j *Journal) Files() Files {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.files
}

// Release closes the stored copies of the files at the indexes.
func (j *Journal) Release(indexes ...int) {
	j.locked(func() {
		for _, i := range indexes {
			j.files[i] = nil
		}
		j.storeAgain()
	})
}

// SetHandover records the commit of the command's migration. unreadInput may be nil.
func (j *Journal) SetHandover(h Handover, unreadInput *os.File) {
	j.locked(func() {
		if j.files[UnreadInput] != unreadInput {
			j.files[UnreadInput] = unreadInput
			j.storeAgain()
		}
	})
	j.Update(func(s *State) { s.Handover = h })
}

// Resumable reports whether the next rexecd could resume the command now.
func (j *Journal) Resumable() (can bool) {
	j.locked(func() { can = j.box != nil && j.head.states[j.head.current.Load()].Obstacle() == "" })
	return can
}

// Drop closes all stored copies, so the command can no longer be resumed.
func (j *Journal) Drop() {
	j.locked(func() {
		if j.box != nil {
			j.box.Drop()
			j.box = nil
		}
	})
}

// Close drops the Journal and frees it. Its stream must be closed, and no data may be moving.
func (j *Journal) Close() {
	j.Drop()
	j.locked(func() {
		j.closed = true
		_ = unix.Munmap(j.mem)
		for i, f := range j.files {
			if i == memory || i == Control || i == Spawn || i >= firstStage {
				_ = f.Close()
			}
		}
	})
}

func (j *Journal) locked(f func()) {
	if j == nil {
		return
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	if !j.closed {
		f()
	}
}

// State returns the current state.
func (j *Journal) State() (s State) {
	j.locked(func() { s = j.head.states[j.head.current.Load()] })
	return s
}

// Update changes the state. The next rexecd sees either the whole change or none of it.
func (j *Journal) Update(change func(*State)) {
	j.locked(func() {
		next := 1 - j.head.current.Load()
		j.head.states[next] = j.head.states[1-next]
		change(&j.head.states[next])
		j.head.current.Store(next)
	})
}

// Backlog implements resume.Recorder.
func (j *Journal) Backlog() []byte { return j.mem[backlogAt:inputAt] }

// Sent implements resume.Recorder.
func (j *Journal) Sent(frame []byte) {
	j.Update(func(s *State) {
		s.noteSent(frame)
		if i := outputIndex(protocol.Kind(frame[0])); i >= 0 {
			s.readsSent[i] = j.head.reads[i].number.Load()
		}
	})
}

// Received implements resume.Recorder.
func (j *Journal) Received(frame []byte) {
	j.Update(func(s *State) {
		if protocol.Kind(frame[0]) == protocol.KindStdin && !s.Input.Ended {
			ring, data := j.inputRing(), frame[protocol.HeadSize:]
			copy(ring, data[copy(ring[s.Input.received%inputSize:], data):])
		}
		s.noteReceived(frame)
		copy(j.mem[controlAt:], frame[:s.frameSize])
	})
}

// Unhandled returns the control frame that may not have been handled, or nil. j may be nil.
func (j *Journal) Unhandled() []byte {
	if size := j.State().frameSize; size > 0 {
		return bytes.Clone(j.mem[controlAt:][:size])
	}
	return nil
}
