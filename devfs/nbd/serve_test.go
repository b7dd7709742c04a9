package nbd

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
)

// noting is a disk that tells what it is asked. Its first block is bad.
type noting chan string

func (d noting) note(offset int64, what ...any) error {
	if d != nil {
		d <- fmt.Sprint(what...)
	}
	if offset == 0 {
		return unix.ENOSPC
	}
	return nil
}

func (d noting) ReadAt(_ context.Context, b []byte, offset int64) error {
	copy(b, "read")
	return d.note(offset, "read ", offset)
}

func (d noting) WriteAt(_ context.Context, b []byte, offset int64, sync bool) error {
	return d.note(offset, string(b), " ", offset, sync)
}
func (d noting) Flush(context.Context) error { return d.note(1, "flush") }
func (d noting) Trim(_ context.Context, offset int64, n uint32) error {
	return d.note(offset, "trim ", offset, n)
}
func (d noting) Buffer(n int) ([]byte, func()) { return make([]byte, n), func() {} }

func TestServe(t *testing.T) {
	kernel, ours := net.Pipe()
	disk, ended := make(noting, 1), make(chan error, 1)
	go func() { ended <- Serve(t.Context(), ours, disk) }()
	for i, c := range []struct {
		request
		data, asks, answer string
		errno              unix.Errno
	}{
		{request{Op: opRead, Offset: 512, Length: 4}, "", "read 512", "read", 0},
		{request{Op: opRead, Length: 4}, "", "read 0", "", unix.ENOSPC},
		{request{Op: opWrite, Offset: 512, Length: 3}, "abc", "abc 512 false", "", 0},
		{request{Op: opWrite, Flags: flagFUA, Offset: 512, Length: 3}, "abc", "abc 512 true", "", 0},
		{request{Op: opFlush}, "", "flush", "", 0},
		{request{Op: opTrim, Offset: 512, Length: 1 << 31}, "", "trim 512 2147483648", "", 0},
	} {
		c.Magic, c.Cookie = requestMagic, uint64(i)
		b, _ := binary.Append(nil, binary.BigEndian, c.request)
		_, err := kernel.Write(append(b, c.data...))
		testkit.Must(t, err)
		want, _ := binary.Append(nil, binary.BigEndian, []uint32{replyMagic, uint32(c.errno), 0, uint32(i)})
		got := make([]byte, len(want)+len(c.answer))
		_, err = io.ReadFull(kernel, got)
		if asked := <-disk; err != nil || asked != c.asks || string(got) != string(want)+c.answer {
			t.Errorf("%+v: asks %q, answers %q, %v", c, asked, got, err)
		}
	}
	testkit.Must(t, binary.Write(kernel, binary.BigEndian, request{Magic: requestMagic, Op: opDisconnect}))
	testkit.Must(t, <-ended)
}

// recorded is a socket that says some bytes and takes all answers.
type recorded struct {
	net.Conn
	said io.Reader
}

func (r recorded) Read(b []byte) (int, error)  { return r.said.Read(b) }
func (r recorded) Write(b []byte) (int, error) { return len(b), nil }

func FuzzServe(f *testing.F) {
	for _, r := range []request{{Op: opRead, Length: 512}, {Op: opWrite, Length: maxData + 1}, {Op: 9}} {
		r.Magic = requestMagic
		b, _ := binary.Append(nil, binary.BigEndian, r)
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		err := Serve(t.Context(), recorded{said: bytes.NewReader(b)}, noting(nil))
		if err == nil && !bytes.Contains(b, []byte{0, opDisconnect}) {
			t.Error("it takes the device for disconnected")
		}
	})
}
