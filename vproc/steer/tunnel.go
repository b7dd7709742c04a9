package steer

import (
	"bufio"
	"context"
	"encoding/binary"
	"net"
	"slices"
	"sync"
	"time"

	"ssi/internal/rate"
	"ssi/internal/resume"
	"ssi/internal/wire"
)

// The frames of a tunnel, which are those of package resume.
const (
	framePacket   = iota + 1 // to a guest
	frameSent                // to the owner: packet.cut (2 bytes) and a packet of a guest
	frameReturn              // to the owner: a packet for a socket that has left
	frameClaim               // to the owner: these flows live here
	frameRelease             // to the owner: these are on their way to another node
	frameUnknown             // to a guest: the owner has lost these
	frameBegin               // to the owner: claims follow of all that live here
	frameEnd                 // to the owner: that were all
	frameLost                // to the owner: all guests claimed so far were lost in a crash
	framePartial             // to the owner: framePacket may have a partial checksum; older owners ignore this
	frameHandOver            // to a guest: become the owner of these; older hosts ignore this
)

const (
	// maxQueued is how many bytes of packets wait, for a tunnel or for the end of a move. More are dropped.
	maxQueued = 16 << 20
	// readRoom is how many bytes are read from a tunnel at once.
	readRoom = 1 << 20
	// silentTime is how long a tunnel may take nothing, or bring nothing: each report is answered.
	silentTime = 15 * time.Second
)

// tunnel is a connection between an owner and a node with its guests. nil is one that drops all.
type tunnel struct {
	conn net.Conn      // nil: not yet
	more chan struct{} // of capacity 1: there is something in the queue

	partial bool // framePartial has come; guarded by Steering.mu

	mu    sync.Mutex
	queue []byte
	last  int         // where its last frame begins
	users rate.Shares // bytes of packets in queue
}

func newTunnel() *tunnel { return &tunnel{more: make(chan struct{}, 1)} }

// send queues a frame that is not a packet. It never blocks.
func (t *tunnel) send(kind byte, parts ...[]byte) {
	if t == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.queue) <= 2*maxQueued { // a report says the rest again
		t.appendFrame(kind, parts)
	}
}

// sendPacket is send for a user's packet, which is dropped if the user's share of the queue is full.
func (t *tunnel) sendPacket(uid uint32, kind byte, parts ...[]byte) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if before := len(t.queue); t.users.Allows(uid, maxQueued) {
		t.appendFrame(kind, parts)
		t.users.AddN(uid, len(t.queue)-before)
	}
}

func (t *tunnel) appendFrame(kind byte, parts [][]byte) {
	at := len(t.queue)
	skip := 0 // the bytes before the packet
	if kind == frameSent {
		skip = 2
	}
	if (kind == framePacket || kind == frameSent) && at > 0 && t.queue[t.last] == kind &&
		supersedes(parts[len(parts)-1], t.queue[t.last+resume.HeadSize+skip:]) {
		at, t.queue = t.last, t.queue[:t.last]
	}
	t.last = at
	t.queue = append(t.queue, make([]byte, resume.HeadSize)...)
	for _, part := range parts {
		t.queue = append(t.queue, part...)
	}
	resume.PutHead(t.queue[at:], kind, len(t.queue)-at-resume.HeadSize)
	wake(t.more)
}

func (t *tunnel) sendFlows(kind byte, flows []flow) {
	for some := range slices.Chunk(flows, resume.MaxData/binary.Size(flow{})) {
		t.send(kind, wire.Append(nil, some))
	}
}

func decodeFlows(data []byte) []flow {
	flows := make([]flow, len(data)/binary.Size(flow{}))
	if !wire.Decode(data, flows) {
		return nil
	}
	return flows
}

// run gives take each frame, whose data are valid meanwhile, until the connection or ctx ends.
func (t *tunnel) run(ctx context.Context, take func(kind byte, data []byte)) {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, t.close)
	wg.Go(func() {
		defer cancel()
		t.write(ctx)
	})
	for in := bufio.NewReaderSize(t.conn, readRoom); ; {
		if in.Buffered() == 0 {
			_ = t.conn.SetReadDeadline(time.Now().Add(silentTime))
		}
		f, err := wire.Tagged(readRoom - resume.HeadSize).Peek(in) // avoids a copy
		if err != nil {
			return
		}
		take(f[0], f[resume.HeadSize:])
		_, _ = in.Discard(len(f))
	}
}

func (t *tunnel) write(ctx context.Context) {
	for b := []byte(nil); ; {
		select {
		case <-ctx.Done():
			return
		case <-t.more:
		}
		t.mu.Lock()
		b, t.queue = t.queue, b[:0]
		t.users.Reset()
		t.mu.Unlock()
		if len(b) == 0 {
			continue
		}
		_ = t.conn.SetWriteDeadline(time.Now().Add(silentTime))
		if _, err := t.conn.Write(b); err != nil {
			return
		}
	}
}

func (t *tunnel) close() {
	if t != nil {
		_ = t.conn.Close()
	}
}

// wake tells who waits for c, of capacity 1, that there is something to look at.
func wake(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
