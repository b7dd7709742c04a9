package gate

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"runtime/debug"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/rate"
	"ssi/internal/relief"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

const (
	// deskSlots is how many calls a Desk has at a time, deskUserCalls how many of these may wait long for one real
	// user other than root.
	deskSlots, deskUserCalls = 8192, 1024
	// maxPassed is how many wait in the pipe.
	maxPassed = 8192
)

// NewPipe makes the way from a Gate to a Desk. The end to read blocks, the other one does not.
func NewPipe() (r, w *os.File, err error) {
	var ends [2]int
	if err := unix.Pipe2(ends[:], unix.O_CLOEXEC); err != nil {
		return nil, nil, os.NewSyscallError("pipe2", err)
	}
	r, w = os.NewFile(uintptr(ends[0]), "calls"), os.NewFile(uintptr(ends[1]), "calls")
	_, _ = unix.FcntlInt(uintptr(ends[1]), unix.F_SETPIPE_SZ, maxPassed*slotSize) // else fewer may wait
	return r, w, unix.SetNonblock(ends[1], true)
}

// DeskConfig is what a Desk needs.
type DeskConfig struct {
	Log     *slog.Logger
	Node    id.Node
	Journal string   // path of a file, on a file system in memory
	Pipe    *os.File // of NewPipe, to read; the caller closes it, after Serve
	// Listener opens the listener of a number.
	Listener func(number uint64) (*os.File, error)
}

// Desk answers the calls that a Gate of another process passes on (call.IPC). It reads them straight into a journal,
// so the next one finds those that a killed one had.
type Desk struct {
	config   DeskConfig
	ids      *identities
	ipcNS    string // as links say it
	journal  []byte
	free     chan int
	handlers map[int]func(context.Context, *Call)
	relief   *relief.Watch
	users    rate.Quota
	alarms   alarms
	wg       sync.WaitGroup
	another  func() // has one more goroutine read

	knowing sync.Mutex // of known; a leaf
	known   known

	mu        sync.Mutex // a leaf
	listeners map[uint64]*held
	open      map[[2]uint64]bool // the calls in the journal, by listener and ID
	reserved  map[[2]int32]bool  // descriptors that are about to be given, after their processes
}

// held is a listener, and how many calls need it.
type held struct {
	file  *os.File
	fd    int
	calls int
}

// NewDesk opens the journal.
func NewDesk(c DeskConfig) (*Desk, error) {
	ids, err := newIdentities(c.Node)
	if err != nil {
		return nil, fmt.Errorf("syscall dispatcher: %w", err)
	}
	d := &Desk{config: c, ids: ids, known: known{ids: ids}, free: make(chan int, deskSlots),
		handlers: map[int]func(context.Context, *Call){}, listeners: map[uint64]*held{}, open: map[[2]uint64]bool{},
		reserved: map[[2]int32]bool{}}
	d.alarms = alarms{waiting: map[*Call]context.CancelCauseFunc{}, first: make(chan struct{}, 1)}
	ids.forDesk = true
	if d.ipcNS, err = readLink(ids.dir, "self/ns/ipc"); err == nil {
		d.journal, err = sys.MapKept(c.Journal, deskSlots*slotSize)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("syscall dispatcher: %w", err), ids.close())
	}
	return d, nil
}

// Handle sets who answers the call of a number of x86-64, before Serve. What h leaves unanswered the caller's kernel
// goes on with, unless ctx has ended: then it is for the next Desk. h runs in the goroutine that reads; see
// Call.Aside.
func (d *Desk) Handle(nr int, h func(ctx context.Context, c *Call)) { d.handlers[nr] = h }

// HandleCommand is Handle for the calls whose argument arg is command. The others keep their earlier handler.
func (d *Desk) HandleCommand(nr, arg int, command int32, h func(ctx context.Context, c *Call)) {
	other := d.handlers[nr]
	d.handlers[nr] = func(ctx context.Context, c *Call) {
		if c.Int(arg) == command {
			h(ctx, c)
		} else if other != nil {
			other(ctx, c)
		}
	}
}

// Serve handles calls until ctx ends, and returns when their handlers have. The goroutine that waits for the pipe
// stays until the next call, or the end of the process.
func (d *Desk) Serve(ctx context.Context) {
	pipe := int(d.config.Pipe.Fd())
	d.another = func() { go d.read(ctx, pipe) }
	d.relief = relief.New(d.another)
	var left []*Call
	for i := range deskSlots {
		if sys.NotificationAt(d.slot(i)).ID == 0 {
			d.free <- i
		} else if c := d.take(ctx, i, true); c != nil {
			c.Again = true
			left = append(left, c)
		}
	}
	for _, c := range left {
		go d.handle(ctx, c)
	}
	d.another()
	d.alarms.run(ctx)
	d.relief.Stop()
	d.mu.Lock() // after it nobody adds to wg
	clear(d.open)
	d.mu.Unlock()
	d.wg.Wait()
}

func (d *Desk) slot(i int) []byte { return d.journal[i*slotSize:][:slotSize] }

// Unanswered is the Seq of the calls that were passed on by now, have no answer, and match by their number and first
// argument. A handler calls Call.Aside before it waits for this.
func (d *Desk) Unanswered(ctx context.Context, match func(nr int, first uint64) bool) (all []uint64) {
	for range retry.Until(ctx, 100*time.Microsecond, time.Millisecond) {
		if sys.Unread(int(d.config.Pipe.Fd())) == 0 {
			break
		}
	}
	for i := range deskSlots {
		if n := sys.NotificationAt(d.slot(i)); n.ID != 0 && match(int(deskNumber(n)), n.Args[0]) {
			all = append(all, binary.LittleEndian.Uint64(d.slot(i)[offSeq:]))
		}
	}
	return all
}

// read takes calls and handles them, until another goroutine does so.
func (d *Desk) read(ctx context.Context, pipe int) {
	for ctx.Err() == nil {
		var i int
		select {
		case i = <-d.free:
		case <-ctx.Done():
			return
		}
		n, err := unix.Read(pipe, d.slot(i))
		if errors.Is(err, unix.EINTR) {
			d.free <- i
			continue
		}
		if n != slotSize {
			d.config.Log.Error("stopped receiving calls from the seccomp supervisor", "op", "desk", "bytes", n,
				"err", err)
			return
		}
		c := d.take(ctx, i, binary.LittleEndian.Uint64(d.slot(i)[offAgain:]) != 0)
		if c == nil {
			continue
		}
		c.piece = c.id | 1<<63 // not 0
		d.relief.Begin(c.piece)
		d.handle(ctx, c)
		if !d.relief.End(c.piece) {
			return
		}
	}
}

// take makes a Call of slot i. It is nil if that is handled already or waits no longer, which is asked of a doubtful
// one, and if ctx has ended.
func (d *Desk) take(ctx context.Context, i int, doubtful bool) *Call {
	slot := d.slot(i)
	n := sys.NotificationAt(slot)
	c := &Call{Nr: int(deskNumber(n)), Args: n.Args, TID: int(n.TID), desk: d, slot: i, id: n.ID,
		Seq: binary.LittleEndian.Uint64(slot[offSeq:]), listener: binary.LittleEndian.Uint64(slot[offListener:])}
	d.mu.Lock()
	defer d.mu.Unlock()
	if ctx.Err() != nil {
		return nil
	}
	key := [2]uint64{c.listener, c.id}
	if c.held = d.listener(c.listener); c.held == nil || d.open[key] || doubtful && !c.Waits() {
		clear(slot)
		d.free <- i
		return nil
	}
	c.held.calls++
	d.open[key] = true
	d.wg.Add(1)
	return c
}

// listener is that of a number, or nil if nobody has its filter any more. d.mu is held.
func (d *Desk) listener(number uint64) *held {
	if l := d.listeners[number]; l != nil {
		return l
	}
	for old, l := range d.listeners { // each login has its own
		p := []unix.PollFd{{Fd: int32(l.fd)}}
		if n, _ := unix.Poll(p, 0); n > 0 && l.calls == 0 {
			_ = l.file.Close()
			delete(d.listeners, old)
		}
	}
	f, err := d.config.Listener(number)
	if err != nil {
		return nil
	}
	l := &held{file: f}
	_ = sys.Control(f, func(fd int) error { // Fd would change its mode for the gate, too
		l.fd = fd
		return nil
	})
	d.listeners[number] = l
	return l
}

// handle has a call answered, and frees its slot.
func (d *Desk) handle(ctx context.Context, c *Call) {
	defer d.wg.Done()
	defer func() {
		if p := recover(); p != nil { // else the next life would meet the same call
			d.config.Log.Error("internal error in a system call handler", "op", "desk", "call", c.Nr, "err", p,
				"stack", string(debug.Stack()))
			c.Fail(unix.EIO)
		}
		if c.refund != nil {
			c.refund()
		}
		if !c.answered && ctx.Err() != nil {
			return
		}
		c.Continue()
		clear(d.slot(c.slot))
		d.mu.Lock()
		defer d.mu.Unlock()
		c.held.calls--
		delete(d.open, [2]uint64{c.listener, c.id})
		d.free <- c.slot
	}()
	if h := d.handlers[c.Nr]; h != nil {
		h(ctx, c)
	}
}
