package pull

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
)

func TestDataAndTheirEnd(t *testing.T) {
	data := bytes.Repeat([]byte("abc"), MaxData)
	for _, why := range []error{nil, errors.New("no more")} {
		ours, file := testkit.Pair(t, unix.SOCK_STREAM)
		theirs, err := net.FileConn(file)
		testkit.Must(t, err)
		ctx, cancel := context.WithCancelCause(t.Context())
		go func() {
			s := NewSender(ctx, cancel, theirs)
			s.Write(data)
			s.End(why)
		}()
		var got bytes.Buffer
		_, err = (&Receiver{Conn: ours}).WriteTo(&got)
		if fmt.Sprint(err) != fmt.Sprint(why) || !bytes.Equal(got.Bytes(), data) {
			t.Errorf("%d bytes and %v, want %d and %v", got.Len(), err, len(data), why)
		}
		ours.Close()
		testkit.Receive(t, "the sender notices", ctx.Done())
	}
}

// recorded is a connection whose other side has said all.
type recorded struct {
	net.Conn
	r io.Reader
}

func (c recorded) Read(b []byte) (int, error)    { return c.r.Read(b) }
func (recorded) Write(b []byte) (int, error)     { return len(b), nil }
func (recorded) SetReadDeadline(time.Time) error { return nil }

func FuzzReceiver(f *testing.F) {
	whole := []byte{0, 0, 0, 1, kindData, 'a', 0, 0, 0, 0, kindEnd}
	for n := range len(whole) + 1 {
		f.Add(whole[:n])
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		_, err := (&Receiver{Conn: recorded{r: bytes.NewReader(b)}}).WriteTo(io.Discard)
		if err == nil && !bytes.Contains(b, []byte{kindEnd}) {
			t.Error("data without an end are taken for whole")
		}
	})
}
