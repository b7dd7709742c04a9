package remote

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/devfs/class"
	"ssi/internal/id"
	"ssi/internal/sys"
)

// session is a device that is open for another node.
type session struct {
	s      *Server
	state  *State
	kept   Kept
	path   atomic.Pointer[string] // once it is open
	fd     atomic.Int32           // that is read and written
	notes  *replyCache            // nil for a disk
	orphan *time.Timer            // runs while it has no stream
	ended  chan struct{}

	turn sync.Mutex // held by who serves or ends it

	change sync.Mutex
	// The device and its journal. Or the disk, as often as a user has needed more: to write, to have it alone.
	files []*os.File

	mu   sync.Mutex
	conn net.Conn // that has the turn, or is the last to wait for it
}

func (s *Server) newSession() *session {
	return &session{s: s, state: &State{}, orphan: time.NewTimer(orphanTime), ended: make(chan struct{})}
}

// awaitExpiry reports whether the user's node has died or stayed away. It returns false if the session or the server
// ends first.
func (x *session) awaitExpiry(life context.Context) bool {
	for {
		select {
		case <-x.s.ctx.Done():
			return false
		case <-x.ended:
			return false
		case <-life.Done():
			return true
		case <-x.orphan.C:
		}
		if fenced := x.s.c.FencedSince; fenced == nil || !fenced(time.Now().Add(-orphanTime)) {
			return true
		}
		if x.turn.TryLock() { // otherwise a stream has arrived, whose end restarts the timer
			x.orphan.Reset(orphanTime)
			x.turn.Unlock()
		}
	}
}

func (x *session) key() key { return key{id.Node(x.state.Node), x.state.Open.GetSession()} }

func (x *session) class() class.Class { return class.Class(x.state.Opened.GetClass()) }

func (x *session) over() bool {
	select {
	case <-x.ended:
		return true
	default:
		return false
	}
}

// evict ends the stream that it has, and takes the turn for the next.
func (x *session) evict(next net.Conn) {
	x.mu.Lock()
	if x.conn != nil {
		_ = x.conn.Close()
	}
	x.conn = next
	x.mu.Unlock()
	x.turn.Lock()
}

// open opens the device for the first time, or again after its node has died.
func (x *session) open() error {
	defer x.s.c.Sections.Enter(nil)()
	o := x.state.Open
	wait := max(o.Wait, int64(x.s.c.Wait()))
	if o.Before != nil {
		wait = o.Before.Wait
	}
	x.state.Opened = &Opened{Wait: wait}
	f, opened, err := x.openAs(x.s.ctx, o)
	if err != nil {
		return err
	}
	files := []*os.File{f}
	if x.state.Opened = opened; o.Before != nil && (o.Before.Class != opened.Class ||
		o.Before.Identity != opened.Identity) {
		err = unix.EMEDIUMTYPE
	} else if x.class() != class.Disk {
		f, err = newJournalFile()
		files = append(files, f)
	}
	if err != nil {
		CloseAll(files)
		return err
	}
	return x.begin(files)
}

// openAs opens a device as a caller would.
func (x *session) openAs(ctx context.Context, o *Open) (f *os.File, opened *Opened, err error) {
	var st unix.Stat_t
	fd, opened := -1, &Opened{Wait: x.state.Opened.Wait}
	err = x.s.as(ctx, o.Caller, func() error {
		at, err := x.s.beneath(o.Path, unix.O_PATH)
		if err != nil {
			return err
		}
		defer func() { _ = unix.Close(at) }()
		if err := unix.Fstat(at, &st); err != nil {
			return err
		}
		if kind := st.Mode & unix.S_IFMT; kind != unix.S_IFCHR && kind != unix.S_IFBLK || hidden(o.Path) {
			return unix.ENXIO
		}
		c := x.s.classOf(&st)
		if opened.Class = string(c); c.Refusal() != "" || c == class.Local {
			return unix.EOPNOTSUPP
		}
		flags := flagsFor(o, opened)
		fd, err = sys.OpenAgain(at, flags)
		if o.ReadOnlyWillDo && errors.Is(err, unix.EROFS) {
			fd, err = sys.OpenAgain(at, flags&^unix.O_ACCMODE)
		}
		return err
	})
	if err != nil {
		return nil, nil, err
	}
	if opened.Class == string(class.Disk) {
		size, _ := unix.Seek(fd, 0, io.SeekEnd) // no disk fails at these
		block, _ := unix.IoctlGetUint32(fd, unix.BLKSSZGET)
		fixed, _ := unix.IoctlGetUint32(fd, unix.BLKROGET)
		opened.Size, opened.BlockSize, opened.ReadOnly = uint64(size), block, fixed != 0
		opened.Identity = x.s.identity(st.Rdev)
	}
	return os.NewFile(uintptr(fd), o.Path), opened, nil
}

// flagsFor is the flags with which a device is opened here.
func flagsFor(o *Open, opened *Opened) int {
	flags := int(o.Flags) & (unix.O_ACCMODE | unix.O_EXCL | unix.O_NONBLOCK | unix.O_SYNC)
	if opened.Class != string(class.Disk) {
		return flags | unix.O_NONBLOCK
	}
	if opened.Wait > 0 {
		flags |= unix.O_DSYNC
	}
	if o.Direct {
		flags |= unix.O_DIRECT
	}
	return flags
}

// begin takes the files, also if it fails.
func (x *session) begin(files []*os.File) (err error) {
	x.files = files
	switch {
	case len(files) == 0 || x.state.Open == nil || x.class() != class.Disk && len(files) != 2:
		err = unix.EBADF
	case x.class() != class.Disk:
		x.notes, err = openJournal(files[1])
	}
	if err == nil {
		err = x.keep()
	}
	if err == nil && !x.s.users.Take(x.state.Open.GetCaller().GetUser(), maxSessions, maxOfUser) {
		err = unix.ENFILE
	}
	if err != nil {
		x.end()
		return err
	}
	x.path.Store(&x.state.Open.Path)
	return nil
}

// keep has the files outlive the role, and chooses that which is used.
func (x *session) keep() error {
	for i, f := range x.files {
		_ = sys.Control(f, func(fd int) error { // it is open
			flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0)
			if i == 0 || x.class() == class.Disk && flags&unix.O_ACCMODE == unix.O_RDWR {
				x.fd.Store(int32(fd))
			}
			return err
		})
	}
	return x.kept.Put(x.s.c.Shelf, encode(x.state), x.files...)
}

// end closes the device. Who calls it has the turn.
func (x *session) end() {
	if x.over() {
		return
	}
	x.kept.Drop() // first: a tape writes its buffer and a file mark only when its last descriptor is closed
	for _, f := range x.files {
		if err := f.Close(); err != nil { // the kernel of its user does not wait for this
			x.s.c.Log.Warn("the last writes to a device may be lost", "op", "close", "device", f.Name(),
				"user", x.state.Node, "err", err)
		}
	}
	if x.notes != nil {
		_ = unix.Munmap(x.notes.mem) // it is mapped
	}
	if x.path.Load() != nil {
		x.s.users.Give(x.state.Open.Caller.GetUser())
	}
	x.s.mu.Lock()
	defer x.s.mu.Unlock()
	if x.s.sessions[x.key()] == x {
		delete(x.s.sessions, x.key())
	}
	close(x.ended)
}

// admit lets one more user have a disk, if he could open it.
func (x *session) admit(ctx context.Context, data []byte) error {
	var o Open
	if proto.Unmarshal(data, &o) != nil {
		return unix.EINVAL
	}
	x.change.Lock()
	defer x.change.Unlock()
	have := x.state.Open.Flags
	o.Path, o.Direct = x.state.Open.Path, x.state.Open.Direct
	o.Flags &^= have & unix.O_EXCL // the kernel of that node knows who of its users has it
	f, opened, err := x.openAs(ctx, &o)
	if err != nil {
		return err
	}
	if opened.Identity != x.state.Opened.Identity {
		return errors.Join(unix.EMEDIUMTYPE, f.Close())
	}
	if widen(have, o.Flags) == have {
		return f.Close()
	}
	x.state.Open.Flags, x.files = widen(have, o.Flags), append(slices.Clip(x.files), f)
	return x.keep()
}

// widen is the flags of a disk that two have open.
func widen(have, more uint32) uint32 { return have | more&(unix.O_RDWR|unix.O_EXCL) }

// serve carries out the requests of a stream, and returns when that and all of these have ended.
func (x *session) serve(out *sender) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	cancels := map[uint64]context.CancelFunc{}
	ctx, stop := context.WithCancel(x.s.ctx)
	defer wg.Wait()
	defer stop()
	for {
		h, err := readHead(out)
		if err != nil {
			return
		}
		data, put := x.room(h)
		if _, err := io.ReadFull(out, data[:h.Len]); err != nil {
			return
		}
		mu.Lock()
		cancel, full := cancels[h.ID], len(cancels) >= notes
		mu.Unlock()
		switch {
		case h.Op == opClose:
			stop()
			wg.Wait()
			x.end()
			out.send(head{ID: h.ID}, nil)
			return
		case h.Op == opCancel && cancel != nil:
			cancel()
		case h.Op == opCancel:
		case full || cancel != nil: // of those that were given up, too many sleep in the driver
			out.send(head{ID: h.ID, Arg: unknown}, nil)
		default:
			own, cancel := context.WithCancel(ctx)
			mu.Lock()
			cancels[h.ID] = cancel
			mu.Unlock()
			wg.Go(func() {
				defer put()
				defer cancel()
				result, answer := x.do(own, h, data)
				mu.Lock()
				delete(cancels, h.ID)
				mu.Unlock()
				if ctx.Err() == nil { // else nobody has cancelled it, and it comes again
					out.send(head{ID: h.ID, Arg: result}, answer)
				}
			})
		}
	}
}

// room is for the data of a request, or for what it reads.
func (x *session) room(h head) (data []byte, put func()) {
	n := h.Len
	if h.Op == opRead {
		n = max(n, h.Size)
	}
	if x.class() == class.Disk && (h.Op == opRead || h.Op == opWrite) || n > 4096 {
		return x.s.buffers.Get(int(n))
	}
	return make([]byte, n), func() {}
}
