package persist

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"ssi/internal/resume"
	"ssi/internal/sys"
	"ssi/vproc/rexec/protocol"
)

const (
	callerVersion = 4
	// callerFiles is the number of files of a Caller that has its two staging pipes.
	callerFiles = 5
)

// The layout of a Caller's memory file. It starts with a callerHeader and ends with the request, which is not mapped.
const (
	signalsAt       = 2 << 10
	frameAt         = signalsAt + 32*MaxSignals
	readAt          = frameAt + protocol.HeadSize + protocol.MaxData
	typedAt         = readAt + protocol.MaxData
	callerBacklogAt = typedAt + MaxTyped
	returnedAt      = callerBacklogAt + resume.Window
	returnedSize    = inputSize + protocol.MaxData // including the frame headers
	requestAt       = returnedAt + returnedSize
)

type callerHeader struct {
	version uint32
	current atomic.Uint32 // index in states; a change is prepared in the other one
	states  [2]callerState
	readEnd int64 // the end of the last read in the memory file, which splice(2) advances

	receipts [directions]sys.Receipt // of the transfers byWorker
	signal   signalReceipt
}

// callerState has no pointers, because it is in shared memory.
type callerState struct {
	protocol.Progress
	backlogFrom uint64 // an older release sent the bytes before this offset

	frameSize int  // of the frame that is being handled, or 0
	written   int  // bytes of its data that have been written
	unsent    int  // bytes of input that were read but not sent
	unsentEOF bool // the same for the end of the input
	typed     int  // like unsent, for the controlling terminal
	typedEOF  bool
	transfers [directions]transfer
	migration migrationState

	signalsAdded, signalsHandled uint64

	result     [64]byte // the KindExit and KindClosed frames that were handled
	resultSize int
	finished   bool // only the exit of the surrogate remains
	status     unix.WaitStatus
}

// summary returns the Progress for a daemon that cannot read the rest of the state.
func (s *callerState) summary() protocol.Progress {
	p := s.Progress
	p.Migrating = p.Migrating || s.migration.paused || s.migration.returning || s.migration.returned > 0
	p.Received -= min(p.Received, uint64(s.frameSize))
	if s.frameSize+s.unsent+s.typed+s.resultSize > 0 || s.unsentEOF || s.typedEOF || s.finished ||
		s.transfers[reading].method != idle || s.transfers[typing].method != idle {
		p.Busy++
	}
	return p
}

// CallerConfig connects a Caller to the daemon.
type CallerConfig struct {
	// Calls is held for reading during each transfer whose result an exit of the daemon would lose.
	Calls *sync.RWMutex
	// Store stores files for OpenCaller, in place of those from the previous call.
	Store func([]*os.File) error
	// Publish stores a summary of each new state, for release e6d5524d.
	Publish func(protocol.Progress)
}

// Caller is the persistent state of a caller that rexecd hosts, including the data that it has not forwarded yet.
// One goroutine may handle frames while a second reads input and a third the terminal. After Close, changes are
// ignored and transfers fail.
type Caller struct {
	config CallerConfig
	memory int // the descriptor of files[0]
	mem    []byte
	head   *callerHeader

	workers  workerSet
	finished chan struct{} // closed by Finish

	mu      sync.Mutex
	users   int // the owner until Close, and each running transfer; the last one unmaps mem
	closed  bool
	files   []*os.File // the memory file, and then the ends of any staging pipes
	stream  *resume.Stream
	sending func(s *callerState, frame []byte) // see SendInput
}

// CreateCaller returns a new Caller, and stores its files. request is opaque, and may be nil.
func CreateCaller(config CallerConfig, p protocol.Progress, request []byte) (*Caller, error) {
	f, err := sys.MemoryFile("ssi-streams", 0, nil)
	if err != nil {
		return nil, fmt.Errorf("create the journal: %w", err)
	}
	c := &Caller{config: config, files: []*os.File{f}, users: 1, finished: make(chan struct{})}
	_, err = f.WriteAt(request, requestAt)
	if err = cmp.Or(err, f.Truncate(int64(requestAt+len(request))), c.mapMemory()); err == nil {
		c.head.version, c.head.states[0] = callerVersion, callerState{Progress: p, backlogFrom: p.Sent}
		err = config.Store(c.files)
	}
	if err != nil {
		c.Close()
		return nil, fmt.Errorf("create the journal: %w", err)
	}
	return c, nil
}

// OpenCaller returns the Caller in a set of stored files, and stores them again. It takes ownership of them. It fails
// if published, the last summary, shows that an older release has run the caller meanwhile.
func OpenCaller(config CallerConfig, files []*os.File, published protocol.Progress) (*Caller, []byte, error) {
	c := &Caller{config: config, files: files, users: 1, finished: make(chan struct{})}
	request, err := io.ReadAll(io.NewSectionReader(files[0], requestAt, math.MaxInt32))
	switch err = cmp.Or(err, c.mapMemory()); {
	case err != nil:
	case c.head.version != callerVersion:
		err = errors.New("unsupported format")
	case c.head.states[0].summary() != published && c.head.states[1].summary() != published:
		err = errors.New("it is outdated")
	default:
		err = config.Store(files)
	}
	if err != nil {
		c.Close()
		return nil, nil, fmt.Errorf("open the journal: %w", err)
	}
	config.Publish(c.head.states[c.head.current.Load()].summary())
	c.settleSignal()
	return c, request, nil
}

func (c *Caller) mapMemory() (err error) {
	c.memory = int(c.files[0].Fd())
	if c.mem, err = unix.Mmap(c.memory, 0, requestAt, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED); err == nil {
		c.head = sys.Overlay[callerHeader](c.mem[:signalsAt])
	}
	return err
}

// Close closes the stream and frees the Caller. It must be called only once.
func (c *Caller) Close() {
	c.mu.Lock()
	stream := c.stream
	c.mu.Unlock()
	if stream != nil {
		_ = stream.Close()
	}
	c.StopWorkers()
	c.mu.Lock()
	c.closed = true
	c.mu.Unlock()
	c.release()
}

// retain keeps mem mapped until release. It returns false after Close.
func (c *Caller) retain() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.closed {
		c.users++
	}
	return !c.closed
}

func (c *Caller) release() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.users--; c.users == 0 {
		_ = unix.Munmap(c.mem)
		closeAll(c.files)
	}
}

func (c *Caller) state() callerState {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return callerState{}
	}
	return c.head.states[c.head.current.Load()]
}

// update changes the state. The next rexecd sees either the whole change or none of it.
func (c *Caller) update(change func(*callerState)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return
	}
	i := 1 - c.head.current.Load()
	next, previous := &c.head.states[i], &c.head.states[1-i]
	*next = *previous
	change(next)
	if c.head.current.Store(i); next.summary() != previous.summary() {
		c.config.Publish(next.summary())
	}
}

// Progress returns the caller's progress.
func (c *Caller) Progress() protocol.Progress { return c.state().Progress }

// Record changes the caller's progress.
func (c *Caller) Record(change func(*protocol.Progress)) {
	c.update(func(s *callerState) { change(&s.Progress) })
}

// Stream returns a stream that continues where the last one ended.
func (c *Caller) Stream() *resume.Stream {
	s := c.state()
	stream := resume.Recover(c, s.Received, s.Sent)
	stream.Forget(s.backlogFrom)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stream = stream
	return stream
}

// Backlog implements resume.Recorder.
func (c *Caller) Backlog() []byte { return c.mem[callerBacklogAt:returnedAt] }

// Sent implements resume.Recorder.
func (c *Caller) Sent(frame []byte) {
	c.update(func(s *callerState) {
		s.migration.noteSent(frame)
		if c.forwardsSignal(s, frame) {
			s.signalsHandled = min(s.signalsHandled+1, s.signalsAdded)
		} else if protocol.Kind(frame[0]) == protocol.KindTTYInput {
			s.typed, s.typedEOF = 0, false
		}
		if s.Sent += uint64(len(frame)); c.sending != nil {
			c.sending(s, frame)
		}
	})
}

// Received implements resume.Recorder. Handled must be called before the next frame is received.
func (c *Caller) Received(frame []byte) {
	c.update(func(s *callerState) {
		s.frameSize, s.written = copy(c.mem[frameAt:readAt], frame), 0
		s.Received, s.Opened = s.Received+uint64(len(frame)), true
	})
}

// Handled records that the last frame has taken effect, together with the resulting change.
func (c *Caller) Handled(change func(*protocol.Progress)) {
	c.update(func(s *callerState) {
		k := protocol.Kind(c.mem[frameAt])
		if (k == protocol.KindExit || k == protocol.KindClosed) && s.resultSize+s.frameSize <= len(s.result) {
			s.resultSize += copy(s.result[s.resultSize:], c.mem[frameAt:][:s.frameSize])
		}
		s.migration.noteHandled(c.mem[frameAt:][:s.frameSize], c.mem[returnedAt:])
		s.frameSize, s.transfers[writing].discard = 0, true
		change(&s.Progress)
	})
}

// Replay returns the frames that a new daemon must act on before it receives more: those that reported the command's
// end, and the one that was being handled. Handled must be called only for the latter.
func (c *Caller) Replay() (result, unhandled []byte) {
	s := c.state()
	return s.result[:s.resultSize], bytes.Clone(c.mem[frameAt:][:s.frameSize])
}

// Finish records that the surrogate is about to exit with a status, and aborts the transfers of workers. It must be
// called at most once.
func (c *Caller) Finish(status unix.WaitStatus) {
	c.update(func(s *callerState) { s.finished, s.status = true, status })
	c.StopWorkers()
	close(c.finished)
}

// AwaitFinish waits until this daemon calls Finish. It returns false if ctx ends first.
func (c *Caller) AwaitFinish(ctx context.Context) bool {
	select {
	case <-c.finished:
		return true
	case <-ctx.Done():
		return false
	}
}

// Finished returns the status that was passed to Finish.
func (c *Caller) Finished() (status unix.WaitStatus, ok bool) {
	s := c.state()
	return s.status, s.finished
}
