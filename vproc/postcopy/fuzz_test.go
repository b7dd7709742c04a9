package postcopy

import (
	"bytes"
	"context"
	"io"
	"net"
	"testing"
	"time"

	"ssi/internal/id"
	"ssi/internal/sys"
	"ssi/internal/testkit"
	"ssi/internal/wire"
)

// scriptedConn reads a fixed input and records the output.
type scriptedConn struct {
	in  io.Reader
	out bytes.Buffer
	net.Conn
}

func (c *scriptedConn) Read(b []byte) (int, error)      { return c.in.Read(b) }
func (c *scriptedConn) Write(b []byte) (int, error)     { return c.out.Write(b) }
func (c *scriptedConn) SetDeadline(time.Time) error     { return nil }
func (c *scriptedConn) SetReadDeadline(time.Time) error { return nil }
func (c *scriptedConn) Close() error                    { return nil }

// expectedReplies is a page-by-page model of the page server.
func expectedReplies(memory, requests []byte) (replies []byte) {
	in := wire.Reader{B: requests}
	for c := (chunk{}); wire.Decode(in.Take(chunkHead), &c) && c.At != gone; {
		if c.Pages == 0 {
			return wire.Append(replies, chunk{At: gone})
		}
		reply, data := chunk{At: c.At}, []byte(nil)
		for i := range uint64(64) {
			at := c.At + i*pageSize
			if c.Pages>>i&1 == 0 {
				continue
			}
			if at > uint64(len(memory)-pageSize) {
				return wire.Append(replies, chunk{At: gone})
			}
			if page := memory[at:][:pageSize]; len(bytes.TrimLeft(page, "\x00")) > 0 {
				reply.Pages |= pageAt(at).Pages
				data = append(data, page...)
			}
		}
		replies = append(wire.Append(replies, reply), data...)
	}
	return replies
}

// The page server sends the requested non-zero pages, and only to the target node with the right token.
func FuzzServe(f *testing.F) {
	const target, secret = 2, 7
	memory := make([]byte, 2*chunkSize)
	for page := range len(memory) / pageSize {
		memory[page*pageSize+page] = byte(page % 3) // every third page is zero
	}
	file, err := sys.MemoryFile("memory", 0, memory)
	testkit.Must(f, err)
	defer func() { _ = file.Close() }()
	for _, c := range []chunk{{chunkSize, 1<<64 - 1}, {2 * chunkSize, 1}, {1 << 63, 1}, {5, 3}, {gone, 0}, {}} {
		f.Add(wire.Append(nil, []chunk{{0, 0b11011}, c, {0, 2}}), byte(target), byte(secret))
	}
	f.Add(wire.Append(nil, chunk{0, 2}), byte(target+1), byte(secret))
	f.Add(wire.Append(nil, chunk{0, 2}), byte(target), byte(secret+1))
	f.Fuzz(func(t *testing.T, requests []byte, node, key byte) {
		requests = requests[:min(len(requests), maxAsked*chunkHead)]
		s := New(Config{})
		defer s.Close()
		l := &Loan{s: s, to: target, memory: file, unstore: func() {}}
		l.ctx, l.end = context.WithCancelCause(s.ctx)
		s.loans[Token{secret}] = l
		conn := &scriptedConn{in: bytes.NewReader(append(wire.Append(nil, Token{key}), requests...))}
		s.Serve(id.Node(node), conn)
		want := wire.Append(nil, chunk{At: gone})
		if node == target && key == secret {
			want = expectedReplies(memory, requests)
		}
		if got := conn.out.Bytes(); !bytes.Equal(got, want) {
			t.Fatalf("got %d bytes (%.32x), want %d (%.32x)", len(got), got, len(want), want)
		}
	})
}

// A missing page counts as received only after a complete reply for its chunk. The address space has no windows, so
// no page is installed.
func FuzzFetch(f *testing.F) {
	f.Add(append(wire.Append(nil, chunk{chunkSize, 1}), make([]byte, pageSize)...))
	for _, c := range []chunk{{chunkSize, 0}, {chunkSize, 1<<64 - 1}, {0, 0}, {gone, 0}} {
		f.Add(wire.Append(nil, c))
	}
	f.Fuzz(func(t *testing.T, replies []byte) {
		s := New(Config{})
		defer s.Close()
		p, memory := s.newPull(label{}, &record{}), &space{uffd: -1, lacks: pages{chunkSize: 0b11}}
		defer p.close()
		p.spaces, p.order, p.runs = []*space{memory}, []uint64{chunkSize}, true
		err := p.fetchBy(&scriptedConn{in: bytes.NewReader(replies)})

		var first chunk
		in := wire.Reader{B: replies}
		complete := wire.Decode(in.Take(chunkHead), &first) && first.At == chunkSize && len(in.B) >= first.size()
		if received := len(memory.lacks) == 0; received != complete {
			t.Fatalf("received = %v after reply %#x with %d bytes: %v", received, first, len(in.B), err)
		}
	})
}
