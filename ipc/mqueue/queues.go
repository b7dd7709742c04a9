package mqueue

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"ssi/cluster/ics"
	"ssi/cluster/iod"
	"ssi/internal/api"
	"ssi/internal/call"
	"ssi/internal/id"
	"ssi/internal/rate"
	"ssi/internal/sys"
	"ssi/ipc/names"
)

// Methods between nodes.
const (
	methodDo    = "ssi.ipc.Queue/Do"    // Request → Reply
	methodWatch = "ssi.ipc.Queue/Watch" // Request → a stream of State
	methodHas   = "ssi.ipc.Queue/Has"   // Request → whether there is a mirror of its handle
)

// keptHandles is the name under which PID 1 keeps these.
const keptHandles = "message queues"

// Queues is this node's part in them.
type Queues struct {
	host   *iod.Host
	home   *home
	names  *names.Table
	device uint64 // of the mirrors
	users  rate.Quota
	ready  chan struct{} // closed when Run has what an earlier life has left
	wg     sync.WaitGroup

	mu       sync.Mutex
	ctx      context.Context // of Run
	mirrors  map[string]*mirror
	byInode  map[uint64]*mirror
	followed map[id.Node]context.Context // the life of each home
}

// New makes the part of the role. It does nothing where the kernel has no such queues.
func New(h *iod.Host) (iod.Part, error) {
	q := &Queues{host: h, ready: make(chan struct{}), mirrors: map[string]*mirror{}, byInode: map[uint64]*mirror{},
		followed: map[id.Node]context.Context{}}
	var st unix.Stat_t
	err := errors.Join(os.MkdirAll(call.QueueFiles, 0o700), unix.Stat(call.QueueFiles, &st))
	if q.device = st.Dev; err == nil {
		q.home, err = newHome(h.Life)
	}
	if errors.Is(err, unix.ENODEV) {
		names.New(h, "mqueue", func(string) ([]byte, bool) { return nil, false })
		return iod.Part{}, nil
	} else if err != nil {
		return iod.Part{}, fmt.Errorf("message queues: %w", err)
	}
	// Services create queues without a claim, so an index could lack one that a client knows to exist.
	q.names = names.New(h, "mqueue", func(name string) ([]byte, bool) {
		inode, ok := q.home.inodeOf(name)
		return binary.AppendUvarint(nil, inode), ok
	})
	q.handle()
	return iod.Part{Name: "message queues", Run: q.run}, nil
}

func (q *Queues) handle() {
	h := q.host
	h.HandleWaiting(nrOpen, q.open)
	h.HandleWaiting(nrUnlink, q.unlink)
	h.Calls.Handle(nrSend, q.onMirror(send))
	h.Calls.Handle(nrReceive, q.onMirror(receive))
	h.Calls.Handle(nrNotify, q.onMirror(q.notify))
	h.Calls.Handle(nrAttributes, q.onMirror(attributes))
	h.API.Handle(api.MethodQueues, api.Limited(false, api.Answers(q.home.list)))
	h.API.Handle(api.MethodLeaveQueue, api.Limited(true, api.Answers(q.leave)))
	h.API.Handle(api.MethodEnterQueue, api.Limited(true, api.Answers(q.enter)))
	h.API.Handle(api.MethodResumeQueue, api.Limited(true, api.Answers(q.resume)))
	h.Transport.Handle(methodDo, ics.Unary(func(ctx context.Context, r *Request) (*Reply, error) {
		if !q.begun(ctx) {
			return nil, context.Cause(ctx)
		}
		return q.home.do(ics.Caller(ctx).Node, r)
	}))
	h.Transport.Handle(methodHas, ics.Unary(func(ctx context.Context, r *Request) (*wrapperspb.BoolValue, error) {
		if !q.begun(ctx) {
			return nil, context.Cause(ctx)
		}
		q.mu.Lock()
		defer q.mu.Unlock()
		return wrapperspb.Bool(q.mirrors[r.Handle] != nil), nil
	}))
	h.Transport.HandleStream(methodWatch, ics.Streaming(func(ctx context.Context, _ *Request,
		send func(*State) error) error {
		return q.home.watch(ctx, ics.Caller(ctx).Node, send)
	}))
}

// begun waits until Run has, and is false if ctx ends first.
func (q *Queues) begun(ctx context.Context) bool {
	select {
	case <-q.ready:
		return true
	case <-ctx.Done():
		return false
	}
}

func (q *Queues) run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	q.ctx = ctx
	defer func() {
		q.mu.Lock() // after it nobody adds to wg
		cancel()
		q.mu.Unlock()
		q.wg.Wait()
	}()
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	if err != nil {
		return os.NewSyscallError("inotify_init1", err)
	}
	closes := os.NewFile(uintptr(fd), "closes")
	context.AfterFunc(ctx, func() { _ = closes.Close() })
	if _, err := unix.InotifyAddWatch(fd, call.QueueFiles, unix.IN_CLOSE_WRITE); err != nil {
		return fmt.Errorf("watch %s: %w", call.QueueFiles, err)
	}
	if err := q.inherit(ctx); err != nil {
		return err
	}
	close(q.ready)
	q.hear(closes)
	return nil
}

// inherit takes the handles and mirrors of an earlier life, and finds out whether their other ends are still there.
func (q *Queues) inherit(ctx context.Context) error {
	if err := q.host.Keep.Replace(keptHandles, q.home.shelf, q.home.inherit); err != nil {
		return err
	}
	q.home.mu.Lock()
	for name, h := range q.home.handles {
		q.wg.Go(func() {
			var has wrapperspb.BoolValue
			if q.host.Call(ctx, h.node(), methodHas, &Request{Handle: name}, &has) == nil && !has.Value {
				_, _ = q.home.do(h.node(), &Request{Op: Op_CLOSE, Handle: name}) // else it is in use after all
			}
		})
	}
	q.home.mu.Unlock()
	entries, err := os.ReadDir(call.QueueFiles)
	for _, entry := range entries {
		if m := new(mirror); entry.Type() == os.ModeNamedPipe && m.parse(entry.Name()) {
			if m.recall(); q.add(m) == nil { // else its calls fail with EBADF
				q.wg.Go(func() { _, _ = m.known(ctx) })
			}
		}
	}
	return err
}

// hear pokes the mirrors that are closed, until the inotify is.
func (q *Queues) hear(closes *os.File) {
	for _, name := range names.Events(closes) {
		q.mu.Lock()
		if m := q.mirrors[name[strings.LastIndexByte(name, '.')+1:]]; m != nil {
			m.poke()
		}
		q.mu.Unlock()
	}
}

// add serves the FIFO of a mirror from now on.
func (q *Queues) add(m *mirror) error {
	m.q, m.life, m.poked, m.changed = q, q.host.Life(m.home), make(chan struct{}, 1), make(chan struct{})
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.ctx.Err() != nil || !q.users.Take(m.user, maxOpen, maxUserOpen) {
		return unix.ENFILE
	}
	if err := m.open(); err != nil {
		q.users.Give(m.user)
		return err
	}
	q.mirrors[m.handle], q.byInode[m.inode] = m, m
	q.wg.Go(func() { m.tend(q.ctx) })
	if q.followed[m.home] != m.life {
		q.followed[m.home] = m.life
		q.wg.Go(func() { q.follow(q.ctx, m.life, m.home) })
	}
	return nil
}

func (q *Queues) remove(m *mirror) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if delete(q.mirrors, m.handle); q.byInode[m.inode] == m {
		delete(q.byInode, m.inode)
	}
	q.users.Give(m.user)
}

func (q *Queues) all() []*mirror {
	q.mu.Lock()
	defer q.mu.Unlock()
	return slices.Collect(maps.Values(q.mirrors))
}

// ask makes a request of a home. With an error the reply says EIO.
func (q *Queues) ask(ctx context.Context, home id.Node, r *Request) (reply *Reply, tries int, err error) {
	reply = new(Reply)
	err = q.host.Try(ctx, home, func(ctx context.Context) error {
		r.Sent = sys.Monotonic()
		tries++
		return q.host.Transport.Call(ctx, home, methodDo, r, reply)
	})
	if err == nil {
		return reply, tries, nil
	} else if ctx.Err() == nil && !errors.Is(err, iod.ErrGone) {
		q.host.Log.Warn("the home node of a queue does not answer", "op", "mqueue", "peer", home, "err", err)
	}
	return &Reply{Errno: uint32(unix.EIO)}, tries, err
}
