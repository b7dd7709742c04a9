package procfs

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/internal/wire"
	channel "ssi/vproc/internal/poll"
)

// maxFrame is how long a message between the roles mount and node may be: an
// answer to Fetch or Poll.
const maxFrame = maxFile + 64<<10

// writeFrame sends a message: its length in 4 bytes, and itself.
func writeFrame(w io.Writer, m proto.Message) error {
	b, err := proto.MarshalOptions{}.MarshalAppend(make([]byte, 4, 512), m)
	if err != nil {
		return err
	}
	if len(b)-4 > maxFrame {
		return fmt.Errorf("a message of %d bytes is over the limit of %d", len(b)-4, maxFrame)
	}
	binary.BigEndian.PutUint32(b, uint32(len(b)-4))
	_, err = w.Write(b)
	return err
}

// readFrame reads the next message into m.
func readFrame(r *bufio.Reader, m proto.Message) error {
	b, err := wire.ReadFrame(r, maxFrame)
	if err != nil {
		return err
	}
	return proto.Unmarshal(b, m)
}

// Link is the connection of the role mount to the role node of this machine. It
// is made again when it is lost; who asks meanwhile waits for that until its
// deadline.
type Link struct {
	dial func(ctx context.Context) (net.Conn, error)
	news func(*Cluster)
	log  *slog.Logger

	mu      sync.Mutex
	conn    net.Conn // nil: not connected
	ready   chan struct{}
	last    uint64
	waiting map[uint64]chan *Tell
	dialed  time.Time     // when the current attempt to connect began; zero between attempts
	failed  chan struct{} // is closed and replaced when an attempt fails

	hurry    chan struct{} // ends the pause between attempts; of capacity 1
	informed chan struct{} // is closed after the first news

	write sync.Mutex // one message at a time; not held together with mu
}

const (
	// redial is the pause after the first try to reach the role node; it doubles up to maxRedial.
	redial    = 50 * time.Millisecond
	maxRedial = 400 * time.Millisecond
	// firstNewsTime is how long a listing waits for an attempt to connect.
	firstNewsTime = 500 * time.Millisecond
	// writeTime is how long the role node may leave questions unread.
	writeTime = 5 * time.Second
)

// errLost ends the questions of a connection that ended.
var errLost = errors.New("the node daemon of this machine is being restarted")

// NewLink makes a link; dial connects to the role node, news is told of the
// cluster, from one goroutine, and must not block. Run does the work.
func NewLink(log *slog.Logger, dial func(ctx context.Context) (net.Conn, error), news func(*Cluster)) *Link {
	return &Link{dial: dial, news: news, log: log, ready: make(chan struct{}), waiting: map[uint64]chan *Tell{},
		failed: make(chan struct{}), hurry: make(chan struct{}, 1), informed: make(chan struct{})}
}

// uninformed reports whether the link has never had news of the cluster.
func (l *Link) uninformed() bool { return !channel.Closed(l.informed) }

// awaitFirstNews connects at once, because the machine may have joined a cluster since the last attempt. It returns
// after the first news, or when the attempt has failed or is slow.
func (l *Link) awaitFirstNews() {
	l.mu.Lock()
	failed, began := l.failed, l.dialed
	l.mu.Unlock()
	if began.IsZero() {
		began = time.Now()
		channel.Wake(l.hurry)
	}
	select {
	case <-l.informed:
	case <-failed:
	case <-time.After(time.Until(began.Add(firstNewsTime))):
	}
}

// attempt connects and serves the connection until it ends. connected reports whether there was one.
func (l *Link) attempt(ctx context.Context) (connected bool, err error) {
	l.mu.Lock()
	l.dialed = time.Now()
	l.mu.Unlock()
	defer func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		close(l.failed)
		l.dialed, l.failed = time.Time{}, make(chan struct{})
	}()
	conn, err := l.dial(ctx)
	if err != nil {
		return false, err
	}
	return true, l.serve(ctx, conn)
}

// Run keeps the link until ctx ends.
func (l *Link) Run(ctx context.Context) {
	told, pause := false, redial
	for ctx.Err() == nil {
		connected, err := l.attempt(ctx)
		if connected {
			told, pause = false, redial
		}
		if ctx.Err() != nil {
			return
		}
		if !told { // once per loss
			l.log.Info("/proc shows no remote processes until the node daemon is running", "op", "procfs", "err", err)
			told = true
		}
		select {
		case <-ctx.Done():
		case <-l.hurry:
		case <-time.After(pause):
		}
		pause = retry.Next(pause, maxRedial)
	}
}

// serve reads from one connection until it ends.
func (l *Link) serve(ctx context.Context, conn net.Conn) error {
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer stop()
	defer func() { _ = conn.Close() }()
	l.mu.Lock()
	l.conn = conn
	close(l.ready)
	l.mu.Unlock()
	defer func() {
		l.mu.Lock()
		l.conn, l.ready = nil, make(chan struct{})
		for id, c := range l.waiting {
			close(c)
			delete(l.waiting, id)
		}
		l.mu.Unlock()
	}()
	r := bufio.NewReaderSize(conn, 64<<10)
	for {
		m := &Tell{}
		if err := readFrame(r, m); err != nil {
			return err
		}
		if m.GetCluster() != nil {
			if l.news(m.GetCluster()); l.uninformed() {
				close(l.informed)
			}
		}
		if m.GetId() == 0 {
			continue
		}
		l.mu.Lock()
		c := l.waiting[m.GetId()]
		delete(l.waiting, m.GetId())
		l.mu.Unlock()
		if c != nil { // else nobody waits any more
			c <- m
		}
	}
}

// ask sends a question and waits for the answer until ctx, which must have a
// deadline, ends. A question that the connection lost is asked again: it changes nothing.
func (l *Link) ask(ctx context.Context, q *Ask) (*Tell, error) {
	for {
		m, err := l.try(ctx, q)
		if !errors.Is(err, errLost) || ctx.Err() != nil {
			return m, err
		}
	}
}

func (l *Link) try(ctx context.Context, q *Ask) (*Tell, error) {
	l.mu.Lock()
	for l.conn == nil {
		ready := l.ready
		l.mu.Unlock()
		select {
		case <-ready:
		case <-ctx.Done():
			return nil, errno.New(errno.Timeout, "ask a node", id.Node(q.GetNode()), "%w: %w", errLost, ctx.Err())
		}
		l.mu.Lock()
	}
	conn := l.conn
	l.last++
	q.Id = l.last
	c := make(chan *Tell, 1)
	l.waiting[q.Id] = c
	l.mu.Unlock()
	if d, ok := ctx.Deadline(); ok {
		q.TimeoutMs = uint32(max(1, time.Until(d).Milliseconds()))
	}
	l.write.Lock()
	_ = conn.SetWriteDeadline(time.Now().Add(writeTime))
	err := writeFrame(conn, q)
	l.write.Unlock()
	if err != nil {
		_ = conn.Close() // serve notices
	}
	select {
	case m, ok := <-c:
		switch {
		case !ok:
			return nil, errLost
		case m.GetError() != "":
			return nil, errno.New(errno.Unavailable, "ask a node", id.Node(q.GetNode()), "%s", m.GetError())
		}
		return m, nil
	case <-ctx.Done():
		l.mu.Lock()
		delete(l.waiting, q.Id)
		l.mu.Unlock()
		return nil, errno.New(errno.Timeout, "ask a node", id.Node(q.GetNode()), "%w", ctx.Err())
	}
}

// Poll asks a node what changed.
func (l *Link) Poll(ctx context.Context, n id.Node, req *PollRequest) (*PollReply, error) {
	m, err := l.ask(ctx, &Ask{Node: uint32(n), Poll: req})
	return m.GetPoll(), err
}

// Fetch reads or writes a file on a node. What is to be written is sent once: if the answer is lost, nobody knows
// what became of it.
func (l *Link) Fetch(ctx context.Context, n id.Node, req *FetchRequest) (*FetchReply, error) {
	ask := l.ask
	if req.GetWhat() == What_WRITE {
		ask = l.try
	}
	m, err := ask(ctx, &Ask{Node: uint32(n), Fetch: req})
	return m.GetFetch(), err
}
