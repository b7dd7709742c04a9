package ics

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"time"

	"ssi/internal/errno"
	"ssi/internal/testkit"
)

// poolNet has node 1, which counts its connections, and node 2, which passes each stream to the test.
type poolNet struct {
	*testNet
	dials    atomic.Int32
	accepted chan Stream
}

func newPoolNet(t *testing.T, hasten bool) *poolNet {
	n := &poolNet{testNet: newNet(t, 2), accepted: make(chan Stream, 1)}
	n.start(1, func(c *Config) {
		c.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			n.dials.Add(1)
			return DialTCP(ctx, addr)
		}
	})
	n.listen(hasten)
	n.view(2)
	return n
}

func (n *poolNet) listen(hasten bool) {
	n.nodes[2].HandleBulk("test", func(ctx context.Context, _ Remote, _ []byte, s Stream) {
		if hasten {
			Hasten(s)
		}
		n.accepted <- s
		<-ctx.Done()
		<-n.t.Context().Done() // a handler that outlives its stream does not hold up the next one
	})
}

func (n *poolNet) open() (near, far Stream) {
	n.t.Helper()
	near, err := n.nodes[1].OpenPooled(n.t.Context(), 2, "test", nil)
	testkit.Must(n.t, err)
	return near, testkit.Receive(n.t, "the stream", n.accepted)
}

func (n *poolNet) idle() int {
	p := &n.nodes[1].pool
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.idle)
}

func (n *poolNet) awaitIdle(want int) {
	n.t.Helper()
	testkit.Eventually(n.t, "idle connections", func() bool { return n.idle() == want })
}

func send(t *testing.T, s Stream, text string) {
	t.Helper()
	_, err := io.WriteString(s, text)
	testkit.Must(t, err)
}

// However a stream ends, the next one gets the connection and none of the old data.
func TestPooledEndings(t *testing.T) {
	closeStream := func(s Stream) { testkit.Must(t, s.Close()) }
	endings := []struct {
		name  string
		end   func(Stream)
		whole bool
	}{
		{"close", closeStream, true},
		{"abort", Abort, false},
		{"half-close and abort", func(s Stream) { testkit.Must(t, s.CloseWrite()); Abort(s) }, true},
	}
	for _, hasten := range []bool{false, true} {
		n := newPoolNet(t, hasten)
		for i := range 2 * len(endings) {
			e := endings[i/2]
			first, second := n.open()
			if hasten {
				Hasten(first)
			}
			if i%2 == 1 {
				first, second = second, first
			}
			send(t, second, "never read")
			text := strconv.Itoa(i) + string(make([]byte, i*joinedData))
			send(t, first, text)
			e.end(first)
			if got, err := io.ReadAll(second); string(got) != text || (err == nil) != e.whole {
				t.Fatalf("%s: read %d bytes of %d: %v", e.name, len(got), len(text), err)
			}
			closeStream(second)
			n.awaitIdle(1)
			if _, err := first.Write([]byte("late")); !errors.Is(err, net.ErrClosed) {
				t.Fatalf("%s: write after the end: %v", e.name, err)
			}
			if err := first.SetDeadline(time.Unix(1, 0)); !errors.Is(err, net.ErrClosed) {
				t.Fatalf("%s: deadline after the end: %v", e.name, err)
			}
		}
		if dials := n.dials.Load(); dials != 1 {
			t.Errorf("%d connections, want 1", dials)
		}
	}
}

func TestPooledLargeWrite(t *testing.T) {
	near, far := newPoolNet(t, false).open()
	data := bytes.Repeat([]byte("0123456"), maxRecord/7+10)
	go func() {
		if _, err := near.Write(data); err == nil {
			_ = near.Close()
		}
	}()
	if got, err := io.ReadAll(far); err != nil || !bytes.Equal(got, data) {
		t.Fatalf("read %d bytes of %d: %v", len(got), len(data), err)
	}
}

func TestPooledWakes(t *testing.T) {
	n := newPoolNet(t, false)
	near, far := n.open()
	testkit.Must(t, near.SetReadDeadline(time.Unix(1, 0)))
	if _, err := near.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatalf("read after the deadline: %v", err)
	}
	testkit.Must(t, near.SetReadDeadline(time.Time{}))
	send(t, far, "x")
	ended := make(chan error, 1)
	_, err := near.Read(make([]byte, 1))
	testkit.Must(t, err)
	go func() {
		_, err := near.Read(make([]byte, 1))
		ended <- err
	}()
	testkit.Must(t, near.Close())
	if err := testkit.Receive(t, "the reader", ended); !errors.Is(err, net.ErrClosed) {
		t.Fatalf("read during Close: %v", err)
	}
	// A peer that only writes learns of the end too.
	testkit.Eventually(t, "a failed write", func() bool {
		_, err := far.Write(make([]byte, drainBytes))
		return err != nil
	})

	near, far = n.open()
	go func() {
		_, err := near.Write(make([]byte, 64<<20))
		ended <- err
	}()
	_, err = far.Read(make([]byte, 1))
	testkit.Must(t, err)
	Abort(near)
	if err := testkit.Receive(t, "the writer", ended); err == nil {
		t.Fatal("an aborted write succeeded")
	}
	if _, err := io.Copy(io.Discard, far); err == nil {
		t.Fatal("half of a write looks like a whole stream")
	}
}

// An idle connection gives no exemption from fencing and membership, and may have died.
func TestPooledAdmission(t *testing.T) {
	n := newPoolNet(t, false)
	use := func() {
		near, far := n.open()
		SurviveOutages(far)
		testkit.Must(t, errors.Join(near.Close(), far.Close()))
		n.awaitIdle(1)
	}
	use()
	n.nodes[2].SetServing(false, "lease lost")
	_, err := n.nodes[1].OpenPooled(t.Context(), 2, "test", nil)
	wantKind(t, err, errno.Fenced, "lease lost")
	n.nodes[2].SetServing(true, "")

	use()
	_, far := n.open()
	n.nodes[2].SetServing(false, "lease lost")
	_, err = far.Read(make([]byte, 1))
	wantKind(t, err, errno.Fenced, "lease lost")
	n.nodes[2].SetServing(true, "")

	use()
	testkit.Must(t, n.nodes[2].connsWhere(func(*conn) bool { return true })[0].raw.Close()) // as by a crash
	before := n.dials.Load()
	use()
	if n.dials.Load() != before+1 {
		t.Error("the dead connection was not replaced")
	}

	peers := n.peers()
	peers[1] = Peer{Cause: "power cut"}
	n.nodes[2].SetView(3, peers)
	_, err = n.nodes[1].OpenPooled(t.Context(), 2, "test", nil)
	wantKind(t, err, errno.Stale, "not a member")
}

func TestPoolLimit(t *testing.T) {
	n := newPoolNet(t, false)
	var streams []Stream
	for range maxIdle + 2 {
		near, far := n.open()
		streams = append(streams, near, far)
	}
	for _, s := range streams {
		testkit.Must(t, s.Close())
	}
	testkit.Eventually(t, "the excess is closed", func() bool {
		return n.idle() == maxIdle && len(n.nodes[2].connsWhere(func(*conn) bool { return true })) == maxIdle
	})
}

// The reader returns the same whether the records arrive whole or byte by byte, and never takes a cut for the end.
func FuzzRecords(f *testing.F) {
	f.Add([]byte("\x01\x00\x00\x02hi\x01\x00\x00\x00\x02\x00\x00\x00\x04\x00\x00\x00"))
	f.Add([]byte("\x01\x00\x00\x02hi"))
	f.Add([]byte("\x02\x00\x00\x00\x01\x00\x00\x01x\x03\x00\x00\x00"))
	f.Fuzz(func(t *testing.T, b []byte) {
		whole, single := &recordReader{r: bytes.NewReader(b)}, &recordReader{r: iotest.OneByteReader(bytes.NewReader(b))}
		data, err := io.ReadAll(whole)
		if again, failed := io.ReadAll(single); !bytes.Equal(data, again) || !errors.Is(err, failed) {
			t.Fatalf("%q, %v; byte by byte %q, %v", data, err, again, failed)
		}
		if err == nil && !bytes.Contains(b, []byte{recordEOF, 0, 0, 0}) && !bytes.Contains(b, []byte{recordClose, 0, 0, 0}) {
			t.Fatal("the stream ended without a record that says so")
		}
		if whole.drain(drainBytes) != single.drain(drainBytes) {
			t.Fatal("drain depends on the size of reads")
		}
	})
}
