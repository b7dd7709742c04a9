package dsm

import (
	"context"
	"encoding/binary"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/cluster/iod"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/sys"
	"ssi/internal/testkit"
	"ssi/ipc/coherence"
)

const simNodes, simPages = 3, 4

// simulation has services whose links it carries itself. Node 1 is the home of one object with a counter in each page.
type simulation struct {
	t        *testing.T
	shelf    *keeper.Shelf
	objects  [1 + simNodes]*Object
	counters [simPages]uint64
}

func (w *simulation) newService(n id.Node) *Service {
	s := newService(&iod.Host{Self: n, Log: slog.New(slog.DiscardHandler)})
	s.cancel() // it starts no goroutines
	s.shelf = w.shelf
	for peer := id.Node(1); peer <= simNodes; peer++ {
		s.links[peer] = &link{s: s, node: peer, ctx: context.Background(), blocked: map[*Object]bool{}}
	}
	return s
}

// deliver passes on the next message of a link, if it has one.
func (w *simulation) deliver(from, to id.Node) bool {
	out, in := w.objects[from].s.links[to], w.objects[to].s.links[from]
	b := out.queue[in.got-out.acked:]
	if len(b) > 0 {
		testkit.Must(w.t, in.take(b[:lengthSize+binary.BigEndian.Uint32(b)]))
	}
	return len(b) > 0
}

func (w *simulation) deliverAll() {
	for w.deliver(1, 2) || w.deliver(2, 1) || w.deliver(1, 3) || w.deliver(3, 1) {
	}
}

// restart replaces a node's service by one that has only its files.
func (w *simulation) restart(n id.Node) {
	old, s, left := w.objects[n], w.newService(n), heritage{}
	old.box.Drop()
	left.take(s, []*os.File{old.journal.File, old.file, old.marks})
	left.resume(s)
	w.objects[n] = s.Find(old.Key)
	for peer := id.Node(1); peer <= simNodes; peer++ {
		if other := w.objects[peer].s; peer != n {
			other.links[n].reset()
			other.resync(n, ErrLost)
			s.resync(peer, ErrLost)
		}
	}
}

// use checks a counter and, with write access, increments it. Without the access it only asks for the page.
func (w *simulation) use(n id.Node, p coherence.Page, need coherence.Access) bool {
	o, b := w.objects[n], make([]byte, 8)
	if o.party.Access(p) < need {
		o.want(p, need, func(bool) {})
		return false
	}
	_, err := o.file.ReadAt(b, int64(p)*pageSize)
	if got := binary.NativeEndian.Uint64(b); err != nil || got != w.counters[p] {
		w.t.Fatalf("node %d reads %d in page %d, want %d: %v", n, got, p, w.counters[p], err)
	}
	if need == coherence.Write {
		w.counters[p]++
		_, err = o.file.WriteAt(binary.NativeEndian.AppendUint64(nil, w.counters[p]), int64(p)*pageSize)
		testkit.Must(w.t, err)
	}
	return true
}

func newSimulation(t *testing.T) *simulation {
	w := &simulation{t: t, shelf: serviceOf(t).shelf}
	for n := id.Node(1); n <= simNodes; n++ {
		o, err := w.newService(n).open(Key{1, "sim"}, File{File: memoryFile(t, "", string(make([]byte, simPages*pageSize)))})
		testkit.Must(t, err)
		w.objects[n] = o
	}
	w.objects[1].direct(nil)
	w.objects[1].registered = true
	w.deliverAll()
	return w
}

// A restarted home takes pages back at once, but lends none until its processes are registered.
func TestResyncAwaitsRegistration(t *testing.T) {
	for _, failure := range []error{nil, unix.EPERM} {
		w := newSimulation(t)
		w.use(2, 0, coherence.Write)
		w.deliverAll()
		w.use(2, 0, coherence.Write)
		w.restart(1)
		w.use(2, 0, coherence.Read)
		if w.deliverAll(); w.use(2, 0, coherence.Read) || !w.use(1, 0, coherence.Write) {
			t.Fatal("the page does not stay at home until the registration ends")
		}
		w.objects[1].endRegistration(failure)
		w.deliverAll()
		if lost := w.objects[2].failed != nil; lost != (failure != nil) || !lost && !w.use(2, 0, coherence.Read) {
			t.Errorf("registration: %v; member: %v", failure, w.objects[2].failed)
		}
	}
}

// A restarted home completes a truncation that it has announced, and does so only once.
func TestResyncCompletesShrink(t *testing.T) {
	for _, first := range []id.Node{2, 3} {
		w := newSimulation(t)
		restart := func(want int64) {
			w.restart(1)
			w.objects[1].endRegistration(nil)
			w.deliverAll()
			for n, o := range w.objects[1:] {
				if o.Size() != want || o.State().Lost {
					t.Fatalf("node %d has %d bytes, want %d: %+v", n+1, o.Size(), want, o.State())
				}
			}
		}
		w.use(2, 0, coherence.Write)
		w.use(2, 1, coherence.Write)
		w.deliverAll()
		w.objects[1].home.Resize(100, false)
		for w.deliver(1, first) {
		}
		restart(100)
		w.objects[1].home.Resize(simPages*pageSize, false)
		restart(simPages * pageSize)
	}
}

func TestMemberWaitsForSilentHome(t *testing.T) {
	s := newSimulation(t).objects[2].s
	close(s.settled)
	if err := errno.New(errno.Unavailable, "", 1, "silent"); !s.links[1].mustWait(err) || s.links[3].mustWait(err) {
		t.Error("a member must wait for its home, and for no other node")
	}
}

func TestJoinAwaitsMembership(t *testing.T) {
	s := newSimulation(t).objects[2].s
	delete(s.links, 1)
	s.inherited[1] = true
	if _, err := s.Join(s.ctx, Key{1, "other"}); err == nil || s.links[1] != nil {
		t.Errorf("a link was made while every node seems dead: %v", err)
	}
}

// No page is stale or lost, whichever messages are in flight when any daemons restart.
func TestResync(t *testing.T) {
	w, chance := newSimulation(t), rand.New(rand.NewPCG(1, 2))
	for round := range 500 {
		for range 200 {
			n, member, p := id.Node(1+chance.IntN(3)), id.Node(2+chance.IntN(2)), coherence.Page(chance.IntN(simPages))
			switch step := chance.IntN(100); {
			case step < 1+round%5:
				w.restart(n)
			case step < 10:
				w.objects[member].member.Evict(p)
			case step < 15:
				w.objects[1].endRegistration(nil)
			case step < 50:
				w.use(n, p, coherence.Read+coherence.Access(step%2))
			case step < 75:
				w.deliver(1, member)
			default:
				w.deliver(member, 1)
			}
		}
		w.objects[1].endRegistration(nil)
		w.deliverAll()
		for p := range coherence.Page(simPages) {
			n := id.Node(1 + chance.IntN(simNodes))
			w.use(n, p, coherence.Write)
			if w.deliverAll(); !w.use(n, p, coherence.Write) || len(w.objects[n].waiting) > 0 {
				t.Fatalf("round %d: node %d does not get page %d", round, n, p)
			}
		}
	}
}

// A child's userfaultfd is served once after a restart. If it was not saved, the object is given up.
func TestForkIsReplayed(t *testing.T) {
	l, err := openEventLog(filepath.Join(t.TempDir(), "event"), nil)
	testkit.Must(t, err)
	child := memoryFile(t, "child", "")
	event, err := binary.Append(nil, binary.NativeEndian,
		sys.UserfaultMessage{Event: sys.EventFork, Args: [3]uint64{uint64(child.Fd())}})
	testkit.Must(t, err)
	r := &remains{mappings: serviceOf(t).newObject(1, Key{})}
	parent, _ := r.mappings.add(memoryFile(t, "parent", ""), layout{}) // epoll refuses a regular file
	copy(l.mem[offEvent:], event)
	sys.StoreKept(l.mem[offMapping:], int64(parent.inode))
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	testkit.Must(t, err)
	socket := os.NewFile(uintptr(ends[0]), "rescuer")
	defer func() { _ = socket.Close() }()
	testkit.Must(t, unix.Sendmsg(ends[1], []byte{0}, unix.UnixRights(int(child.Fd())), nil, 0))
	testkit.Must(t, unix.Close(ends[1]))
	testkit.Must(t, child.Close())
	for range 2 {
		if l.replay(heritage{1: r}, socket); len(r.mappings.mappings) != 2 || r.damage != nil {
			t.Fatalf("%d mappings, want 2: %v", len(r.mappings.mappings), r.damage)
		}
	}
	_, err = socket.Read(make([]byte, 1))
	testkit.Must(t, err)
	if l.replay(heritage{1: r}, socket); r.damage == nil {
		t.Error("the object continues without the child's userfaultfd")
	}
}

func TestMappingShares(t *testing.T) {
	var files unix.Rlimit
	testkit.Must(t, unix.Getrlimit(unix.RLIMIT_NOFILE, &files))
	testkit.Must(t, unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: 1024, Max: files.Max}))
	defer func() { testkit.Must(t, unix.Setrlimit(unix.RLIMIT_NOFILE, &files)) }()
	o := serviceOf(t).newObject(1, Key{})
	testkit.CheckShares(t, func(uid uint32) func() {
		if !o.s.hasRoom(uid) {
			return nil
		}
		m, _ := o.add(memoryFile(t, "", ""), layout{User: uid}) // epoll refuses a regular file
		return m.close
	})
}
