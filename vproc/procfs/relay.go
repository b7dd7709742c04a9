package procfs

import (
	"bufio"
	"context"
	"errors"
	"io"
	"log/slog"
	"maps"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"ssi/cluster/ics"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/vproc/place"
)

// The methods of the service ProcFS (procfs.proto).
const (
	methodPoll  = "ssi.vproc.procfs.ProcFS/Poll"
	methodFetch = "ssi.vproc.procfs.ProcFS/Fetch"
)

// Method is the method of the local socket by which the role mount reaches the role node
// ("upgrade"; then the connection carries Ask and Tell). Only root may call it.
const Method = "ssi.procfs.Connect"

const (
	// maxQuestions is how many questions of a role mount are carried at once.
	maxQuestions = 1024
	// maxWait is how long a question may take. grace is added to what is asked for, so that
	// who asks ends the wait, and knows that it was the time.
	maxWait = 10 * time.Second
	grace   = 200 * time.Millisecond
	// rewatch is after how long it is told what is hidden, if nothing else changes.
	rewatch = 2 * time.Second
	// infoPath begins the path of a file of /proc/cluster, which the role node makes when it is read.
	infoPath = "cluster/"
)

// Service is what other nodes may ask.
type Service interface {
	Poll(ctx context.Context, req *PollRequest) (*PollReply, error)
	Fetch(ctx context.Context, req *FetchRequest) (*FetchReply, error)
}

// Node is the Service of a node.
type Node struct {
	*Publisher
	*Fetcher
}

// NewNode serves the proc(5) at root; see NewPublisher and NewFetcher.
func NewNode(root string, self id.Node, placed, hidden func(id.PID) bool) (*Node, error) {
	p, err := NewPublisher(root, self, placed, hidden)
	if err != nil {
		return nil, err
	}
	f, err := NewFetcher(root)
	if err != nil {
		return nil, errors.Join(err, p.Close())
	}
	f.self = self
	return &Node{p, f}, nil
}

// Fetch implements the service.
func (n *Node) Fetch(ctx context.Context, req *FetchRequest) (rep *FetchReply, err error) {
	pid := id.PID(req.GetPid())
	migrated := pid.Home() == n.Publisher.self && !n.shown(pid) // first, because the process may return meanwhile
	before := n.Transits.get(pid)
	after := n.Transits.during(func() { rep, err = n.Fetcher.Fetch(ctx, req) })[pid]
	if err != nil {
		return nil, err
	}
	returning := before.GetState() == Transit_ARRIVING || after.GetState() == Transit_ARRIVING
	if req.GetFollow() && (returning || hasDeparted(n.Publisher.dir, after)) {
		return &FetchReply{Departed: true}, nil
	}
	rep.Migrated = migrated
	return rep, nil
}

// Close closes both; no call may be running.
func (n *Node) Close() error { return errors.Join(n.Publisher.Close(), n.Fetcher.Close()) }

// Register lets other nodes ask s.
func Register(h interface{ Handle(string, ics.Handler) }, s Service) {
	h.Handle(methodPoll, ics.Unary(s.Poll))
	h.Handle(methodFetch, ics.Unary(s.Fetch))
}

// Nodes is the other nodes, and this one.
type Nodes interface {
	// Call asks a node.
	Call(ctx context.Context, n id.Node, method string, req, reply proto.Message) error
	// Watch is the cluster now, the same pointer as long as nothing changed, and a channel that is closed
	// when the nodes change.
	Watch() (*Cluster, <-chan struct{})
	// Serves is whether this node has contact with the cluster now, and a channel that is closed when that
	// changes. Without it nobody can tell what runs elsewhere: there are no other nodes then.
	Serves() (ok bool, changed <-chan struct{})
	// File is what a file of /proc/cluster has now, or with SysV before its name one of /proc/sysvipc; nil if there is
	// none of that name, or if it would be incomplete.
	File(name string) []byte
}

// Relay carries the questions of the role mount to the nodes, and the news to it.
type Relay struct {
	// Locks returns the content of /proc/locks. By default that is the kernel's file.
	Locks func(context.Context) ([]byte, error)
	// Contact, if set, returns nil once a quorum has answered.
	Contact func(context.Context) error

	nodes Nodes
	log   *slog.Logger

	mu     sync.Mutex
	places *place.Snapshot
	// arrivals has the value of changes at the arrival of each process in places.Here.
	arrivals map[id.PID]uint64
	changes  uint64        // counts the calls of SetPlaces that the role mount must hear of
	moved    chan struct{} // closed when changes grows
}

// NewRelay makes a relay.
func NewRelay(nodes Nodes, log *slog.Logger) *Relay {
	return &Relay{nodes: nodes, log: log, places: &place.Snapshot{}, moved: make(chan struct{}),
		Locks: func(context.Context) ([]byte, error) { return os.ReadFile("/proc/locks") }}
}

// SetPlaces tells the role mount where processes live now. It does not wait. p must not change any more.
func (y *Relay) SetPlaces(p *place.Snapshot) {
	y.mu.Lock()
	defer y.mu.Unlock()
	matters := !maps.Equal(p.Away, y.places.Away)
	arrivals := make(map[id.PID]uint64, len(p.Here))
	for _, pid := range p.Here {
		if arrivals[pid] = y.arrivals[pid]; arrivals[pid] == 0 {
			arrivals[pid], matters = y.changes+1, true
		}
	}
	if y.places, y.arrivals = p, arrivals; matters { // the end of a process here does not
		y.changes++
		close(y.moved)
		y.moved = make(chan struct{})
	}
}

// watch is what the role mount is told after told, of which parts, and what is closed when they change.
func (y *Relay) watch(told newsOf) (news *Cluster, of newsOf, changed, turned, moved <-chan struct{}) {
	serves, turned := y.nodes.Serves()
	now, changed := y.nodes.Watch()
	y.mu.Lock()
	p, arrivals, changes, moved := y.places, y.arrivals, y.changes, y.moved
	y.mu.Unlock()
	news = &Cluster{Self: now.GetSelf(), Up: now.GetUp(), Files: now.GetFiles(), Hidden: now.GetHidden()}
	for pid, arrival := range arrivals {
		if arrival > told.changes {
			news.Placed = append(news.Placed, int32(pid))
		}
	}
	for pid, n := range p.Away {
		news.Away = append(news.Away, &Moved{Pid: int32(pid), Node: uint32(n)})
	}
	if !serves {
		news.Up, news.Fenced = nil, true
	}
	return news, newsOf{now, changes, serves}, changed, turned, moved
}

// newsOf is what news was made of.
type newsOf struct {
	now     *Cluster
	changes uint64
	serves  bool
}

// Handle serves one role mount: it is the handler of Method.
func (y *Relay) Handle(ctx context.Context, c *api.Call) error {
	if !c.Peer.Root() {
		return errno.New(errno.Permission, c.Method, 0, "only root may call this method")
	}
	conn, err := c.Upgrade(struct{}{})
	if err != nil {
		return err
	}
	return y.serve(ctx, conn)
}

// serve carries questions until the connection or ctx ends.
func (y *Relay) serve(ctx context.Context, conn net.Conn) error {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer stop()
	var write sync.Mutex
	tell := func(m *Tell) {
		write.Lock()
		defer write.Unlock()
		_ = conn.SetWriteDeadline(time.Now().Add(writeTime))
		if err := writeFrame(conn, m); err != nil {
			cancel()
		}
	}
	wg.Go(func() {
		again := time.NewTicker(rewatch)
		defer again.Stop()
		var told newsOf
		for {
			news, of, changed, turned, moved := y.watch(told)
			if of != told {
				tell(&Tell{Cluster: news})
				told = of
			}
			select {
			case <-changed:
			case <-turned:
			case <-moved:
			case <-again.C:
			case <-ctx.Done():
				return
			}
		}
	})
	slots := make(chan struct{}, maxQuestions)
	r := bufio.NewReader(conn)
	for {
		q := &Ask{}
		if err := readFrame(r, q); err != nil {
			if ctx.Err() != nil || errors.Is(err, io.EOF) || errors.Is(err, net.ErrClosed) {
				return nil
			}
			return err
		}
		select {
		case slots <- struct{}{}:
		default:
			tell(&Tell{Id: q.GetId(), Error: "too many concurrent requests"})
			continue
		}
		wg.Go(func() {
			defer func() { <-slots }()
			tell(y.carry(ctx, q))
		})
	}
}

func (y *Relay) carry(ctx context.Context, q *Ask) *Tell {
	wait := min(time.Duration(q.GetTimeoutMs())*time.Millisecond+grace, maxWait)
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	n := id.Node(q.GetNode())
	m := &Tell{Id: q.GetId()}
	var err error
	serves, _ := y.nodes.Serves()
	switch now, _ := y.nodes.Watch(); {
	case q.GetFetch().GetPath() == contactPath:
		ctx, cancel := context.WithTimeout(ctx, contactWait)
		defer cancel()
		if m.Fetch = (&FetchReply{}); !serves || y.Contact != nil && y.Contact(ctx) != nil {
			m.Fetch.Errno = uint32(errOutage)
		}
	case uint32(n) == now.GetSelf() && q.GetFetch().GetPath() == infoPath+locksName:
		m.Fetch = &FetchReply{}
		if m.Fetch.Data, err = y.Locks(ctx); proto.Size(m) > maxFrame {
			err = errno.New(errno.Full, "list locks", n, "the list has more than %d bytes", maxFrame)
		}
	case uint32(n) == now.GetSelf() && strings.HasPrefix(q.GetFetch().GetPath(), infoPath):
		m.Fetch = &FetchReply{Data: y.nodes.File(strings.TrimPrefix(q.GetFetch().GetPath(), infoPath))}
		if m.Fetch.Data == nil && strings.HasPrefix(q.GetFetch().GetPath(), infoPath+SysV) {
			err = errno.New(errno.Unavailable, "list System V objects", n, "a node does not answer")
		}
	case !serves:
		err = errno.New(errno.Fenced, "ask a node", n, "this node has no contact with the cluster")
	case !slices.Contains(now.GetUp(), uint32(n)):
		err = errno.New(errno.Unavailable, "ask a node", n, "the node is not UP")
	case q.GetPoll() != nil:
		rep := &PollReply{}
		err = y.nodes.Call(ctx, n, methodPoll, q.GetPoll(), rep)
		m.Poll = rep
	case q.GetFetch() != nil:
		rep := &FetchReply{}
		err = y.nodes.Call(ctx, n, methodFetch, q.GetFetch(), rep)
		m.Fetch = rep
	default:
		err = errno.New(errno.Invalid, "ask a node", n, "empty request")
	}
	if err != nil {
		return &Tell{Id: q.GetId(), Error: err.Error()}
	}
	return m
}
