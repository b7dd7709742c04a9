package mqueue

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"sync"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/encoding/protodelim"

	"ssi/cluster/ics"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/rate"
	"ssi/internal/sys"
)

const (
	maxOpen, maxUserOpen = 4096, 1024
	maxMessage           = ics.MaxCall - 1<<20 // the rest is for the groups of the sender
	// maxCalls is how many calls a handle remembers. Its Kept then fits a page, which is written whole.
	maxCalls = 256
	// nobody is the user of a sender that is not known (overflowuid in proc_sys_kernel(5)).
	nobody = 65534
)

// home is the queues of this kernel as other nodes use them.
type home struct {
	dir   int // of mountQueues
	shelf *keeper.Shelf
	life  func(id.Node) context.Context
	users rate.Quota

	mu      sync.Mutex
	handles map[string]*handle
	byFD    map[int]*handle
	armed   map[uint64]*handle // by the inode of the queue
	polls   map[id.Node]int    // the epoll of each watch
}

// handle is an open description of a queue for a process of another node.
type handle struct {
	queue
	kept     *Kept
	record   *os.File // has kept and outcomes
	outcomes []outcome
	box      *keeper.Box
	forget   func() bool // the life of its node
	inode    uint64
	sent     int64             // of the newest request
	replies  map[uint64]*Reply // of kept.Calls; one that is missing was lost with an earlier life of the role
	fired    *Who
	told     *State
}

func newHome(life func(id.Node) context.Context) (*home, error) {
	dir, err := mountQueues()
	if err != nil {
		return nil, fmt.Errorf("mount the mqueue file system: %w", err)
	}
	shelf, err := keeper.NewShelf()
	return &home{dir: dir, shelf: shelf, life: life, handles: map[string]*handle{}, armed: map[uint64]*handle{},
		byFD: map[int]*handle{}, polls: map[id.Node]int{}}, err
}

// inodeOf is that of the queue with a name.
func (s *home) inodeOf(name string) (inode uint64, ok bool) {
	var st unix.Stat_t
	ok = validName(name) && unix.Fstatat(s.dir, name, &st, 0) == nil
	return st.Ino, ok
}

// inherit takes a handle of an earlier life of the role.
func (s *home) inherit(files []*os.File) {
	defer keeper.CloseAll(files[1:])
	var kept Kept
	s.mu.Lock()
	defer s.mu.Unlock()
	text, err := io.ReadAll(io.NewSectionReader(files[len(files)-1], 0, 1<<12))
	if err != nil || protodelim.UnmarshalFrom(bytes.NewReader(text), &kept) != nil {
		_ = files[0].Close()
		return
	}
	if s.add(newQueue(files[0]), &kept) == 0 { // else its node hears that it is unknown
		s.handles[kept.Handle].recover(files[len(files)-1])
	}
}

// add makes a handle of q, or closes that. s.mu is held, as for all below.
func (s *home) add(q queue, kept *Kept) unix.Errno {
	h := &handle{queue: q, kept: kept, replies: map[uint64]*Reply{}}
	if !s.users.Take(kept.User, maxOpen, maxUserOpen) {
		s.close(q)
		return unix.ENFILE
	}
	var err error
	if h.inode, err = sys.Inode(q.fd); err == nil {
		h.record, err = sys.MemoryFile("ssi-mqueue", unix.MFD_CLOEXEC, nil)
	}
	if err == nil {
		err = errors.Join(lockRecord(h.record), h.save())
	}
	if err == nil {
		h.box, err = s.shelf.Put(q.file, h.record)
	}
	if _, size, _ := q.attributes(); err != nil || size > maxMessage {
		s.drop(h)
		return unix.ENOMEM
	}
	s.handles[kept.Handle], s.byFD[h.fd] = h, h
	s.poll(unix.EPOLL_CTL_ADD, h)
	h.forget = context.AfterFunc(s.life(h.node()), func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.handles[kept.Handle] == h {
			s.drop(h)
		}
	})
	return 0
}

func (h *handle) node() id.Node { return id.Node(h.kept.Node) }

func (h *handle) save() error {
	var b bytes.Buffer
	if _, err := protodelim.MarshalTo(&b, h.kept); err != nil {
		return err
	}
	_, err := h.record.WriteAt(b.Bytes(), 0)
	return err
}

func (s *home) drop(h *handle) {
	delete(s.handles, h.kept.Handle)
	delete(s.byFD, h.fd)
	s.disarm(h)
	s.poll(unix.EPOLL_CTL_DEL, h)
	if h.forget != nil {
		h.forget()
	}
	if h.box != nil {
		h.box.Drop()
	}
	for _, o := range h.outcomes {
		_ = unix.Munmap(o)
	}
	_ = h.record.Close()
	s.close(h.queue)
	s.users.Give(h.kept.User)
}

// close closes a descriptor of a queue, and registers again for the handle that loses its notification by that.
func (s *home) close(q queue) {
	inode, _ := sys.Inode(q.fd)
	s.look(inode, nil)
	h := s.armed[inode]
	if h == nil {
		_ = q.file.Close()
		return
	}
	_, _, before := q.attributes()
	_ = q.file.Close()
	delete(s.armed, inode)
	if s.arm(h, before == 0) != 0 {
		h.fired = &Who{Uid: nobody} // its process registers again, and hears of the other one
	}
	s.poll(unix.EPOLL_CTL_MOD, h)
}

// arm registers a handle for notification. If late, messages that are there fire it.
func (s *home) arm(h *handle, late bool) unix.Errno {
	if s.look(h.inode, nil); s.armed[h.inode] == h {
		return 0
	}
	if e := h.register(true); e != 0 {
		return e
	}
	s.armed[h.inode], h.fired = h, nil
	if _, _, n := h.attributes(); late && n > 0 {
		s.disarm(h)
		h.fired = &Who{Uid: nobody}
	}
	return 0
}

func (s *home) disarm(h *handle) {
	if h.fired = nil; s.armed[h.inode] == h {
		_ = h.register(false) // it fails for what is no queue only
		delete(s.armed, h.inode)
	}
}

// look notes if a message has ended the registration of a handle. sender is nil for a process of this node.
func (s *home) look(inode uint64, sender *Who) {
	if h := s.armed[inode]; h != nil && h.registered() != os.Getpid() {
		if delete(s.armed, inode); sender == nil {
			sender = &Who{Uid: nobody}
		}
		h.fired = sender
	}
}

// state is that of a handle, which its node is about to be told.
func (s *home) state(h *handle) *State {
	s.look(h.inode, nil)
	st := &State{Handle: h.kept.Handle, Time: sys.Monotonic(), Inode: h.inode, Access: h.kept.Access,
		Armed: s.armed[h.inode] == h, Fired: h.fired}
	st.MaxMessages, st.MessageSize, st.Messages = h.attributes()
	h.told = st
	return st
}

// do answers a request of a node.
func (s *home) do(from id.Node, r *Request) (*Reply, error) {
	opened := int64(-1)
	switch r.Op {
	case Op_UNLINK:
		return &Reply{Errno: uint32(s.unlink(r))}, nil
	case Op_OPEN: // outside of the lock: a user can stop the deputy for a while
		var e unix.Errno
		if opened, e = byName(r.GetWho(), unix.SYS_MQ_OPEN, r.Name, r.Access&unix.O_ACCMODE); e != 0 {
			return &Reply{Errno: uint32(e)}, nil
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	var e unix.Errno
	if opened >= 0 {
		e = s.copy(int(opened), &Kept{Handle: r.Handle, Node: uint32(from), Access: r.Access, User: r.Who.GetUid()})
		s.close(queue{os.NewFile(uintptr(opened), "queue"), int(opened)})
	} else if old := s.handles[string(r.Name)]; r.Op == Op_COPY && old != nil {
		e = s.copy(old.fd, &Kept{Handle: r.Handle, Node: uint32(from), Access: old.kept.Access, User: old.kept.User})
		if e == 0 && r.Close {
			s.drop(old)
		}
	}
	h := s.handles[r.Handle]
	switch {
	case e != 0:
		return &Reply{Errno: uint32(e)}, nil
	case h == nil || h.node() != from:
		return &Reply{Errno: uint32(unix.EIO), Unknown: true}, nil
	case r.Sent < h.sent:
		return nil, errors.New("a newer request for the queue arrived first")
	case r.Op == Op_CLOSE:
		s.drop(h)
		return &Reply{}, nil
	}
	h.sent = r.Sent
	done := s.once(h, r)
	return &Reply{Errno: done.Errno, Message: done.Message, Priority: done.Priority, State: s.state(h)}, nil
}

// unlink removes a name, if nobody has done so since it was found.
func (s *home) unlink(r *Request) unix.Errno {
	if inode, ok := s.inodeOf(string(r.Name)); !ok || inode != r.Inode {
		return unix.ENOENT
	}
	_, e := byName(r.GetWho(), unix.SYS_MQ_UNLINK, r.Name, 0)
	return e
}

// copy makes a handle for the queue of a descriptor, unless an earlier try has.
func (s *home) copy(fd int, kept *Kept) unix.Errno {
	if s.handles[kept.Handle] != nil {
		return 0
	}
	q, err := openQueue(unix.AT_FDCWD, ownPath(fd))
	if err != nil {
		return unix.ENFILE
	}
	return s.add(q, kept)
}

func (h *handle) forgetCalls(calls ...uint64) {
	h.kept.Calls = slices.DeleteFunc(h.kept.Calls, func(c uint64) bool { return slices.Contains(calls, c) })
	maps.DeleteFunc(h.replies, func(c uint64, _ *Reply) bool { return slices.Contains(calls, c) })
}

// once carries out a request, unless that has succeeded before.
func (s *home) once(h *handle, r *Request) *Reply {
	h.forgetCalls(r.Answered...)
	switch {
	case r.Call == 0:
	case h.replies[r.Call] != nil:
		return h.replies[r.Call]
	case slices.Contains(h.kept.Calls, r.Call):
		return &Reply{Errno: uint32(unix.EIO)}
	case len(h.kept.Calls) == maxCalls: // of roles that were killed before they could say that they have answered
		h.forgetCalls(h.kept.Calls[0])
	}
	var o outcome
	if r.Op == Op_SEND || r.Op == Op_RECEIVE {
		var err error
		if o, err = h.outcomeFor(r.Call); err != nil {
			return &Reply{Errno: uint32(unix.ENOMEM)}
		}
	}
	if r.Call == 0 {
		return s.carryOut(h, r, o)
	}
	h.kept.Calls = append(h.kept.Calls, r.Call)
	reply := &Reply{Errno: uint32(unix.ENOMEM)}
	if h.save() == nil {
		reply = s.carryOut(h, r, o)
	}
	if reply.Errno == 0 {
		h.replies[r.Call] = reply
	} else {
		h.forgetCalls(r.Call)
		_ = h.save() // else the next life takes it for lost
	}
	return reply
}

func (s *home) carryOut(h *handle, r *Request, o outcome) *Reply {
	var reply Reply
	var e unix.Errno
	switch r.Op {
	case Op_STAT, Op_OPEN, Op_COPY:
	case Op_SEND:
		e = s.send(h, r, o)
	case Op_RECEIVE:
		if e = unix.EBADF; h.kept.Access != unix.O_WRONLY {
			reply.Message, reply.Priority, e = h.receive(o)
		}
		if s.look(h.inode, nil); e == 0 && r.Late && h.fired != nil {
			_ = s.arm(h, true) // else it stays fired
		}
	case Op_ARM:
		if !s.takeOver(h, s.handles[string(r.Name)]) {
			e = s.arm(h, r.Late)
		}
	case Op_DISARM:
		s.disarm(h)
	default:
		e = unix.ENOSYS
	}
	reply.Errno = uint32(e)
	return &reply
}

// send needs the sender's identity only for the signal to a process of this node, which tells it.
func (s *home) send(h *handle, r *Request, o outcome) unix.Errno {
	if h.kept.Access == unix.O_RDONLY {
		return unix.EBADF
	}
	s.look(h.inode, nil)
	var as *Who
	if s.armed[h.inode] == nil && h.registered() != 0 {
		as = r.Who
	}
	e := h.send(o, as, r.Message, r.Priority)
	s.look(h.inode, r.Who)
	return e
}
