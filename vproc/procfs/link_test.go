package procfs

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"log/slog"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/protobuf/proto"

	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/testkit"
)

// fakeNodes answers polls with its own number, unless a node is silent.
type fakeNodes struct {
	silent id.Node
	fence  *fence        // nil: it always serves
	calls  chan struct{} // of each call, if not nil
}

func (f *fakeNodes) Call(ctx context.Context, n id.Node, _ string, _, reply proto.Message) error {
	if f.calls != nil {
		f.calls <- struct{}{}
	}
	if n == f.silent {
		<-ctx.Done()
		return errno.New(errno.Timeout, "call", n, "%w", ctx.Err())
	}
	if p, ok := reply.(*PollReply); ok {
		p.Instance = uint64(n)
	}
	return nil
}

func (f *fakeNodes) File(string) []byte { return nil }

func (f *fakeNodes) Watch() (*Cluster, <-chan struct{}) {
	return newCluster(1, 2, 3), make(chan struct{})
}

// fence is whether a node serves.
type fence struct {
	mu      sync.Mutex
	fenced  bool
	changed chan struct{}
}

func (f *fence) set(fenced bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.fenced = fenced
	close(f.changed)
	f.changed = make(chan struct{})
}

func (f *fakeNodes) Serves() (bool, <-chan struct{}) {
	if f.fence == nil {
		return true, nil
	}
	f.fence.mu.Lock()
	defer f.fence.mu.Unlock()
	return !f.fence.fenced, f.fence.changed
}

// linked is a link to a relay, and what cuts the connection.
func linked(t *testing.T, nodes Nodes) (l *Link, cut func()) {
	t.Helper()
	return linkedTo(t, nodes, func(*Cluster) {})
}

func linkedTo(t *testing.T, nodes Nodes, news func(*Cluster)) (l *Link, cut func()) {
	t.Helper()
	log := slog.New(slog.DiscardHandler)
	relay := NewRelay(nodes, log)
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	var mu sync.Mutex
	var last net.Conn
	l = NewLink(log, func(context.Context) (net.Conn, error) {
		near, far := net.Pipe()
		mu.Lock()
		last = far
		mu.Unlock()
		wg.Go(func() { _ = relay.serve(ctx, far) })
		return near, nil
	}, news)
	wg.Go(func() { l.Run(ctx) })
	t.Cleanup(func() { cancel(); wg.Wait() })
	return l, func() {
		mu.Lock()
		defer mu.Unlock()
		_ = last.Close()
	}
}

func limit(t *testing.T, d time.Duration) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

func TestLink(t *testing.T) {
	t.Cleanup(func() { goleak.VerifyNone(t) })
	l, _ := linked(t, &fakeNodes{silent: 3})
	var wg sync.WaitGroup
	for range 50 {
		wg.Go(func() {
			if rep, err := l.Poll(limit(t, 10*time.Second), 2, &PollRequest{}); err != nil || rep.GetInstance() != 2 {
				t.Errorf("%v, %v", rep, err)
			}
		})
	}
	wg.Wait()
	if _, err := l.Poll(limit(t, 50*time.Millisecond), 3, &PollRequest{}); errno.KindOf(err) != errno.Timeout {
		t.Errorf("a node that is silent: %v", err)
	}
	if _, err := l.Poll(limit(t, 10*time.Second), 9, &PollRequest{}); errno.KindOf(err) != errno.Unavailable {
		t.Errorf("a node that is not UP: %v", err)
	}
	if _, err := l.ask(limit(t, 10*time.Second), &Ask{Node: 2}); errno.KindOf(err) != errno.Unavailable {
		t.Errorf("no question: %v", err)
	}
}

// A node that is fenced has no others, is told so at once, and asks nobody.
func TestFenced(t *testing.T) {
	t.Cleanup(func() { goleak.VerifyNone(t) })
	nodes := &fakeNodes{fence: &fence{changed: make(chan struct{})}, silent: 3}
	news := make(chan *Cluster, 3)
	l, _ := linkedTo(t, nodes, func(c *Cluster) { news <- c })
	for _, fenced := range []bool{false, true, false} {
		if fenced || nodes.fence.fenced {
			nodes.fence.set(fenced)
		}
		if up := (<-news).GetUp(); len(up) > 0 == fenced {
			t.Errorf("fenced %v: the others are %v", fenced, up)
		}
		_, err := l.Poll(limit(t, 10*time.Second), 2, &PollRequest{})
		if fenced != (err != nil) || fenced && !strings.Contains(err.Error(), "no contact") {
			t.Errorf("fenced %v: asked: %v", fenced, err)
		}
	}
}

// A question that the connection lost is asked again.
func TestLinkLost(t *testing.T) {
	t.Cleanup(func() { goleak.VerifyNone(t) })
	nodes := &fakeNodes{silent: 3, calls: make(chan struct{})}
	l, cut := linked(t, nodes)
	done := make(chan error, 1)
	go func() {
		_, err := l.Poll(limit(t, 2*time.Second), 3, &PollRequest{})
		done <- err
	}()
	for range 3 {
		<-nodes.calls
		cut()
	}
	<-nodes.calls
	if err := <-done; errno.KindOf(err) != errno.Timeout {
		t.Error(err)
	}
}

// What was to be written is not sent again: nobody knows whether it was written.
func TestLinkWriteLost(t *testing.T) {
	t.Cleanup(func() { goleak.VerifyNone(t) })
	nodes := &fakeNodes{silent: 3, calls: make(chan struct{}, 10)}
	l, cut := linked(t, nodes)
	done := make(chan error, 1)
	go func() {
		_, err := l.Fetch(limit(t, 10*time.Second), 3, &FetchRequest{What: What_WRITE, Data: []byte("5")})
		done <- err
	}()
	<-nodes.calls
	cut()
	if err := <-done; !errors.Is(err, errLost) {
		t.Error(err)
	}
	if len(nodes.calls) != 0 {
		t.Error("it was sent again")
	}
}

func TestFrame(t *testing.T) {
	var b bytes.Buffer
	want := &Ask{Id: 7, Node: 2, Fetch: &FetchRequest{Path: "stat"}}
	testkit.Must(t, writeFrame(&b, want))
	got := &Ask{}
	if err := readFrame(bufio.NewReader(&b), got); err != nil || !proto.Equal(got, want) {
		t.Errorf("%v, %v", got, err)
	}
	if err := writeFrame(&b, &Tell{Error: string(make([]byte, maxFrame))}); err == nil {
		t.Error("a message over the limit was sent")
	}
	if err := readFrame(bufio.NewReader(bytes.NewReader(binary.BigEndian.AppendUint32(nil, maxFrame+1))), got); err == nil {
		t.Error("a message over the limit was read")
	}
}

func FuzzFrame(f *testing.F) {
	var b bytes.Buffer
	_ = writeFrame(&b, &Tell{Id: 1, Poll: &PollReply{Full: true, Processes: []*Process{message(two, "a")}}})
	f.Add(b.Bytes())
	f.Add([]byte{0, 0, 0, 1, 255})
	f.Fuzz(func(t *testing.T, b []byte) {
		m := &Tell{}
		if readFrame(bufio.NewReader(bytes.NewReader(b)), m) != nil || m.GetPoll() == nil {
			return
		}
		tab := newTable(0)
		tab.setCluster(newCluster(1, 2))
		tab.apply(2, tab.peers[2], m.GetPoll(), time.Now())
		for _, q := range tab.list() {
			if q.node != 2 || q.pid.Home() == 0 || q.files[fileStat] == nil {
				t.Errorf("%+v", q)
			}
		}
	})
}

// fakePeers answers polls when it is let.
type fakePeers struct {
	mu    sync.Mutex
	polls map[id.Node]int
	slow  map[id.Node]chan struct{}
}

func (f *fakePeers) Poll(ctx context.Context, n id.Node, _ *PollRequest) (*PollReply, error) {
	f.mu.Lock()
	f.polls[n]++
	slow := f.slow[n]
	f.mu.Unlock()
	if slow != nil {
		select {
		case <-slow:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	first, _ := n.Window()
	return &PollReply{Instance: 1, At: 1, Full: true, Processes: []*Process{message(int(first)+5, "a")}}, nil
}

func (f *fakePeers) Fetch(context.Context, id.Node, *FetchRequest) (*FetchReply, error) {
	return nil, errors.New("not asked")
}

// A node that was late is not waited for until it has answered, and is asked by one poll at a time.
func TestRefresh(t *testing.T) {
	t.Cleanup(func() { goleak.VerifyNone(t) })
	open := make(chan struct{})
	peers := &fakePeers{polls: map[id.Node]int{}, slow: map[id.Node]chan struct{}{3: open}}
	tab := newTable(0)
	tab.setCluster(newCluster(1, 2, 3))
	ctx, cancel := context.WithCancel(context.Background())
	r := newRefresher(ctx, tab, peers, func(stale) {})
	var wg sync.WaitGroup
	wg.Go(r.run)
	t.Cleanup(func() { cancel(); wg.Wait() })
	if r.enumerate(2, 3) {
		t.Error("a listing without node 3 counts as complete")
	}
	within(t, 10*time.Second, func() error {
		if tab.find(two) == nil {
			return errors.New("node 2 is not known")
		}
		return nil
	})
	if tab.find(tri) != nil {
		t.Error("node 3 answered")
	}
	testkit.Eventually(t, "node 3 is late", func() bool { tab.mu.Lock(); defer tab.mu.Unlock(); return tab.peers[3].late() })
	// Were it waited for, this would take an hour.
	r.refresh(time.Hour, 2, 3)
	r.refresh(time.Hour, 3)
	peers.mu.Lock()
	if n := peers.polls[3]; n > 2 {
		t.Errorf("node 3 was asked %d times at once", n-1)
	}
	peers.slow[3] = nil
	peers.mu.Unlock()
	close(open)
	testkit.Eventually(t, "node 3 answers", func() bool { return r.enumerate(3) })
	if tab.find(tri) == nil {
		t.Error("node 3 is not known")
	}
	r.refresh(time.Hour, 9) // nobody
}

// A listing has the processes of a node to which the way is long.
func TestRefreshFar(t *testing.T) {
	answer := make(chan struct{})
	peers := &fakePeers{polls: map[id.Node]int{}, slow: map[id.Node]chan struct{}{3: answer}}
	tab := newTable(0)
	tab.setCluster(newCluster(1, 3))
	ctx, cancel := context.WithCancel(context.Background())
	r := newRefresher(ctx, tab, peers, func(stale) {})
	t.Cleanup(func() { cancel(); r.wg.Wait() })
	time.AfterFunc(1200*time.Millisecond, func() { close(answer) })
	if !r.enumerate(3) || tab.find(tri) == nil {
		t.Error("a node that answers after 1.2 s has no processes")
	}

	peers.mu.Lock()
	peers.slow[3] = make(chan struct{})
	peers.mu.Unlock()
	time.AfterFunc(100*time.Millisecond, func() { tab.setCluster(newCluster(1)) })
	if !r.enumerate(3) {
		t.Error("a listing fails although the silent node has left")
	}
}

// The reply to a poll from before an outage lists changes to entries that the table has dropped.
func TestReplyAfterOutage(t *testing.T) {
	answer := make(chan struct{})
	peers := &fakePeers{polls: map[id.Node]int{}, slow: map[id.Node]chan struct{}{3: answer}}
	tab := newTable(0)
	tab.setCluster(newCluster(1, 3))
	r := newRefresher(t.Context(), tab, peers, func(stale) {})
	r.start(3, time.Now(), false)
	tab.setCluster(&Cluster{Self: 1, Fenced: true})
	tab.setCluster(newCluster(1, 3))
	close(answer)
	r.wg.Wait()
	if tab.peers[3].instance != 0 {
		t.Error("the next poll would not ask for all processes")
	}
}

// While somebody looks, what is known is kept up to date.
func TestKeepUp(t *testing.T) {
	peers := &fakePeers{polls: map[id.Node]int{}}
	tab := newTable(0)
	tab.setCluster(newCluster(1, 2))
	ctx, cancel := context.WithCancel(context.Background())
	r := newRefresher(ctx, tab, peers, func(stale) {})
	rests := make(chan struct{}, 1)
	r.rest = func() { rests <- struct{}{} }
	var wg sync.WaitGroup
	wg.Go(r.run)
	t.Cleanup(func() { cancel(); wg.Wait() })
	r.looked()
	within(t, 10*time.Second, func() error {
		peers.mu.Lock()
		defer peers.mu.Unlock()
		if peers.polls[2] < 2 {
			return errors.New("it is not polled")
		}
		return nil
	})
	r.mu.Lock()
	r.used = time.Now().Add(-2 * attrTTL)
	r.mu.Unlock()
	testkit.Receive(t, "it rests when nobody looks", rests)
}

// What was read is not kept for longer than it is good for.
func TestAnswersAge(t *testing.T) {
	a := newAnswers()
	begun := time.Now()
	add := func(pid id.PID, at time.Time) {
		i := processID(2, pid)
		a.add(&answer{node: i.remote(fileWhere, 1), asker: asker{question: question{node: 2, pid: pid}}, data: make([]byte, 1000), at: at})
	}
	for k := range 10 {
		add(two+id.PID(k), begun)
	}
	add(two+10, begun.Add(steadyFor/2))
	if len(a.order) != 11 || a.bytes != 11000 {
		t.Errorf("%d answers of %d bytes", len(a.order), a.bytes)
	}
	if add(two+11, begun.Add(steadyFor+time.Second)); len(a.order) != 2 || len(a.byNode) != 2 || len(a.byWho) != 2 || a.bytes != 2000 {
		t.Errorf("%d, %d, %d answers of %d bytes are left after their time", len(a.order), len(a.byNode), len(a.byWho), a.bytes)
	}
	if a.clear(); a.get(processID(2, two+11).remote(fileWhere, 1)) != nil || a.bytes != 0 {
		t.Error("some are left")
	}
	add(two, begun)
}

// A listing does not wait for the pause between two attempts, and so sees a cluster that has just been joined.
func TestAwaitFirstNews(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var joined atomic.Bool
		l := NewLink(slog.New(slog.DiscardHandler), func(context.Context) (net.Conn, error) {
			if !joined.Load() {
				return nil, net.ErrClosed
			}
			near, far := net.Pipe()
			go writeFrame(far, &Tell{Cluster: &Cluster{}})
			return near, nil
		}, func(*Cluster) {})
		go l.Run(t.Context())
		for _, joins := range []bool{false, true} {
			synctest.Wait()
			joined.Store(joins)
			began := time.Now()
			if l.awaitFirstNews(); l.uninformed() == joins || time.Since(began) != 0 {
				t.Errorf("joined: %v; uninformed: %v after %v", joins, l.uninformed(), time.Since(began))
			}
		}
	})
}
