package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"os"
	"time"

	"google.golang.org/protobuf/types/known/wrapperspb"

	"ssi/cluster/ics"
)

const (
	messageSize = 100 // bytes of a call and of its answer
	callBudget  = 60  // µs, median
	bulkBudget  = 500 // MB/s
	callFor     = 4 * time.Second
	bulkFor     = 6 * time.Second
)

// links is this side of every connection of the groups ics and bulk.
type links struct {
	t    *ics.Transport
	cert *tls.Certificate
	at   *addresses
	far  *worker // serves the other side
}

func openLinks(ctx context.Context, s *site) (*links, error) {
	if _, err := os.Stat(keyDir(serverNode)); err != nil {
		if err := makeKeys(); err != nil {
			return nil, err
		}
	}
	far, err := s.startWorker(ctx, 0, apart)
	if err != nil {
		return nil, err
	}
	l := &links{far: far}
	got, err := far.do(ctx, jobServe, order{})
	if err == nil {
		l.at = got.At
		l.t, l.cert, err = transport(clientNode, serverNode, l.at.ICS)
	}
	if err != nil {
		far.close()
		return nil, err
	}
	return l, nil
}

func (l *links) close() {
	_ = l.t.Close() // always nil
	l.far.close()
}

// way is a connection without ics.
type way struct {
	name   string
	secure bool
}

func plainWays() []way { return []way{{"TLS 1.3", true}, {"TCP", false}} }

// dial opens a connection without ics.
func (l *links) dial(ctx context.Context, secure bool, mode byte) (net.Conn, error) {
	addr, dial := l.at.TCP, new(net.Dialer).DialContext
	if secure {
		addr, dial = l.at.TLS, (&tls.Dialer{Config: plainTLS(l.cert)}).DialContext
	}
	c, err := dial(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	if _, err := c.Write([]byte{mode}); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// measureCalls measures calls of 100 bytes, and what a stream costs to open.
func measureCalls(ctx context.Context, s *site) ([]Result, error) {
	l, err := openLinks(ctx, s)
	if err != nil {
		return nil, err
	}
	defer l.close()
	one := load{Parallel: 1, For: callFor}
	payload := bytes.Repeat([]byte{'x'}, messageSize)

	call := Result{Figure: "ICS call, 100 B", Unit: us, Budgets: []Budget{{Limit: callBudget}}}
	invoke := func(ctx context.Context, _ int) error {
		var out wrapperspb.BytesValue
		if err := l.t.Call(ctx, serverNode, echoMethod, &wrapperspb.BytesValue{Value: payload}, &out); err != nil {
			return err
		}
		if len(out.GetValue()) != messageSize {
			return errors.New("another answer than the question")
		}
		return nil
	}
	if err := invoke(ctx, 0); err != nil { // connects
		return nil, err
	}
	got, err := hammer(ctx, one, invoke)
	if err != nil {
		return nil, err
	}
	call.Stats = got.stats(us)
	for _, p := range plainWays() {
		got, err := l.pingPong(ctx, p.secure, one)
		call.Peers = append(call.Peers, peer(p.name+" ping-pong", us, got, err))
	}

	many, err := hammer(ctx, load{Parallel: 16, For: callFor}, invoke)
	if err != nil {
		return nil, err
	}
	thousand := load{Parallel: 1, For: callFor, Max: 1000}
	open, err := hammer(ctx, thousand, func(ctx context.Context, _ int) error {
		st, err := l.t.OpenBulk(ctx, serverNode, sinkStream, nil)
		if err != nil {
			return err
		}
		return st.Close()
	})
	if err != nil {
		return nil, err
	}
	shake, err := hammer(ctx, thousand, func(ctx context.Context, _ int) error {
		c, err := l.dial(ctx, true, modeEcho)
		if err != nil {
			return err
		}
		defer c.Close()
		return echo(c, payload, make([]byte, messageSize))
	})
	return []Result{
		call,
		{Figure: "ICS calls, 100 B, 16 at a time", Unit: perSec, Stats: many.stats(perSec)},
		{Figure: "ICS bulk stream, open and close", Unit: us, Stats: open.stats(us),
			Peers: []Peer{peer("TLS 1.3 handshake, mutual", us, shake, err)}},
	}, nil
}

func (l *links) pingPong(ctx context.Context, secure bool, one load) (samples, error) {
	c, err := l.dial(ctx, secure, modeEcho)
	if err != nil {
		return samples{}, err
	}
	defer c.Close()
	out, in := bytes.Repeat([]byte{'x'}, messageSize), make([]byte, messageSize)
	return hammer(ctx, one, func(context.Context, int) error { return echo(c, out, in) })
}

func echo(c net.Conn, out, in []byte) error {
	if _, err := c.Write(out); err != nil {
		return err
	}
	_, err := io.ReadFull(c, in)
	return err
}

// measureBulk measures one stream, from the write to the read of the other
// process.
func measureBulk(ctx context.Context, s *site) ([]Result, error) {
	l, err := openLinks(ctx, s)
	if err != nil {
		return nil, err
	}
	defer l.close()
	r := Result{Figure: "ICS bulk stream, loopback", Unit: mbPerSec, Budgets: []Budget{{Limit: bulkBudget}}}
	st, err := l.t.OpenBulk(ctx, serverNode, sinkStream, nil)
	if err != nil {
		return nil, err
	}
	got, err := fill(ctx, st)
	if err != nil {
		return nil, err
	}
	r.Stats = got.stats(mbPerSec)
	for _, p := range plainWays() {
		c, err := l.dial(ctx, p.secure, modeSink)
		if err == nil {
			got, err = fill(ctx, c)
		}
		r.Peers = append(r.Peers, peer(p.name+" stream", mbPerSec, got, err))
	}
	return []Result{r}, nil
}

// fill writes to c for a while and closes it.
func fill(ctx context.Context, c net.Conn) (samples, error) {
	defer c.Close()
	buf := make([]byte, chunk)
	if err := c.SetWriteDeadline(time.Now().Add(2 * bulkFor)); err != nil {
		return samples{}, err
	}
	s := newStream()
	for s.elapsed() < bulkFor && ctx.Err() == nil {
		n, err := c.Write(buf)
		if err != nil {
			return samples{}, err
		}
		s.add(n)
	}
	return samples{Rates: s.rates()}, context.Cause(ctx)
}
