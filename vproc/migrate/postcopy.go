package migrate

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"sync"
	"time"

	"ssi/internal/id"
	"ssi/internal/wire"
	"ssi/vproc/postcopy"
	"ssi/vproc/rexec/protocol"
)

// BulkPages is the kind of bulk stream that package postcopy uses between two rexecd daemons.
const BulkPages = "rexec.pages"

// pageService is the memory transfer state that all migrations share.
type pageService struct {
	*postcopy.Service
	rates  rates
	log    *slog.Logger
	tasks  *sync.WaitGroup
	notify func(note []byte)
	direct func(ctx context.Context, n id.Node, connType byte) (net.Conn, error)

	mu      sync.Mutex
	streams map[id.Node]chan net.Conn // passes streams from dialed to dial
}

func newPageService(eng *Engine) *pageService {
	p := &pageService{rates: rates{to: map[id.Node]float64{}}, log: eng.log,
		tasks: eng.c.Tasks, notify: eng.c.Notify, direct: eng.dial, streams: map[id.Node]chan net.Conn{}}
	p.Service = postcopy.New(postcopy.Config{Dial: p.dial, Log: eng.log, OutageWithin: eng.c.OutageWithin})
	return p
}

func (p *pageService) streamsTo(origin id.Node) chan net.Conn {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.streams[origin] == nil {
		p.streams[origin] = make(chan net.Conn)
	}
	return p.streams[origin]
}

// dialTimeout is how long to wait before requesting a stream again, in case the node daemon was killed.
const dialTimeout = 500 * time.Millisecond

// dial opens a page stream to origin, through the node daemon if it must.
func (p *pageService) dial(ctx context.Context, origin id.Node) (net.Conn, error) {
	if conn, err := p.direct(ctx, origin, protocol.ConnPageServer); !errors.Is(err, errors.ErrUnsupported) {
		return conn, err
	}
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	p.notify(protocol.Message(protocol.MsgOpenPages, wire.Append(nil, origin)...))
	select {
	case conn := <-p.streamsTo(origin):
		return conn, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// dialed delivers a stream that dial requested.
func (p *pageService) dialed(origin id.Node, conn net.Conn) {
	select {
	case p.streamsTo(origin) <- conn:
	case <-time.After(2 * dialTimeout):
		_ = conn.Close()
	}
}
