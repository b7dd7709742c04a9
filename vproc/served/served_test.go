package served

import (
	"bytes"
	"encoding/binary"
	"io"
	"net"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/fuse"
	"ssi/internal/sys"
	"ssi/internal/testkit"
	"ssi/internal/wire"
)

// scriptedConn reads a fixed input and records the output.
type scriptedConn struct {
	net.Conn
	in     io.Reader
	out    bytes.Buffer
	closed bool
}

func (c *scriptedConn) Read(b []byte) (int, error)  { return c.in.Read(b) }
func (c *scriptedConn) Write(b []byte) (int, error) { return c.out.Write(b) }
func (c *scriptedConn) SetDeadline(time.Time) error { return nil }
func (c *scriptedConn) Close() error                { c.closed = true; return nil }

// openFile returns a file that contains "0123456789" and cannot grow.
func openFile(t *testing.T) int {
	f, err := sys.MemoryFile("served", unix.MFD_ALLOW_SEALING, []byte("0123456789"))
	testkit.Must(t, err)
	t.Cleanup(func() { _ = f.Close() })
	_, err = unix.FcntlInt(f.Fd(), unix.F_ADD_SEALS, unix.F_SEAL_GROW)
	testkit.Must(t, err)
	_, err = f.Seek(0, io.SeekStart)
	testkit.Must(t, err)
	return int(f.Fd())
}

func TestRequests(t *testing.T) {
	client, server := net.Pipe()
	fd, done := openFile(t), make(chan error, 1)
	go func() {
		Serve(fd, server)
		done <- server.Close()
	}()
	f := &File{conn: client}
	for _, c := range []struct {
		q           question
		input, want string
		errno       unix.Errno
	}{
		{question{opWrite, 1, 2}, "ab", "ab", 0},
		{question{opRead, -1, 2}, "", "0a", 0},
		{question{opRead, -1, 2}, "", "b3", 0},
		{question{opTruncate, 5, 0}, "", "", 0},
		{question{opWrite, 5, 1}, "x", "", unix.EPERM},
		{question{opSync, 0, 0}, "", "", 0},
		{question{99, 0, 0}, "", "", unix.ENOSYS},
		{question{opRead, 0, maxData}, "", "0ab34", 0},
		{question{opRead, 0, maxData + 1}, "", "", unix.EIO}, // ends the connection
	} {
		if got, e := f.ask(nil, c.q, []byte(c.input)); string(got) != c.want || e != c.errno {
			t.Errorf("%+v: got %q, %v; want %q, %v", c.q, got, e, c.want, c.errno)
		}
	}
	testkit.Must(t, testkit.Receive(t, "Serve returns", done))
}

// Serve sends exactly one well-formed reply to each complete request, up to the first oversized one.
func FuzzServe(f *testing.F) {
	f.Add(wire.Append(nil, []question{{opRead, 2, 4}, {opStat, 0, 0}, {opTruncate, -1, 0}, {99, 0, 1}}))
	f.Add(append(wire.Append(nil, question{opWrite, -1, 2}), "abc"...))
	f.Add(wire.Append(nil, question{opWrite, 0, 2}))
	f.Add(wire.Append(nil, question{opRead, 0, maxData + 1}))
	f.Fuzz(func(t *testing.T, stream []byte) {
		conn := &scriptedConn{in: bytes.NewReader(stream)}
		Serve(openFile(t), conn)
		in, out := wire.Reader{B: stream}, wire.Reader{B: conn.out.Bytes()}
		for q := (question{}); wire.Decode(in.Take(binary.Size(q)), &q) && q.Size <= maxData; {
			if q.Op == opWrite {
				if in.Take(int(q.Size)); in.Bad {
					break
				}
			}
			var a answer
			if !wire.Decode(out.Take(binary.Size(a)), &a) || q.Op != opStat && a.Size > q.Size {
				t.Fatalf("request %+v: missing or oversized reply %+v", q, a)
			}
			if q.Op != opWrite {
				out.Take(int(a.Size))
			}
		}
		if !out.Whole() {
			t.Fatalf("the replies do not match the requests: %x", conn.out.Bytes())
		}
	})
}

// A File accepts a well-formed reply. After any other reply, it closes the connection and fails with EIO.
func FuzzReply(f *testing.F) {
	for _, a := range []answer{{0, 2}, {0, 5}, {uint32(unix.ENOSPC), 0}, {0, 1<<32 - 1}} {
		f.Add(append(wire.Append(nil, a), "ab"...), false)
		f.Add(wire.Append(nil, a), true)
	}
	f.Fuzz(func(t *testing.T, reply []byte, write bool) {
		r := wire.Reader{B: reply}
		errno, size := unix.Errno(r.Uint(4)), int(r.Uint(4))
		q, input, available := question{opRead, 0, maxData}, []byte(nil), r.B
		if write {
			q, input, available = question{opWrite, 0, 4}, []byte("data"), []byte("data")
		}
		conn := &scriptedConn{in: bytes.NewReader(reply)}
		got, e := (&File{conn: conn}).ask(nil, q, input)
		malformed := r.Bad || size > min(len(available), maxData)
		if malformed {
			errno, size = unix.EIO, 0
		}
		if e != errno || !bytes.Equal(got, available[:size]) || conn.closed != malformed {
			t.Fatalf("got %q, %v, closed %v; want %q, %v", got, e, conn.closed, available[:size], errno)
		}
	})
}

func TestSilentServer(t *testing.T) {
	for outage, want := range map[bool]unix.Errno{true: 0, false: unix.EIO} {
		synctest.Test(t, func(t *testing.T) {
			client, server := net.Pipe()
			defer client.Close()
			fd, r := openFile(t), &fuse.Request{}
			defer time.AfterFunc(5*answerTime, func() { Serve(fd, server) }).Stop()
			r.PID = uint32(os.Getpid())
			f := &File{conn: client, OutageWithin: func(time.Duration) bool { return outage }}
			if _, e := f.ask(r, question{Op: opSync}, nil); e != want {
				t.Errorf("outage %v: error %d, want %d", outage, e, want)
			}
		})
	}
}
