package served

import (
	"bytes"
	"io"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/testkit"
	"ssi/internal/wire"
)

// A server that takes over never executes an append twice, and sends each reply once.
func TestServerResumes(t *testing.T) {
	request := append(wire.Append(nil, question{opWrite, -1, 2}), "ab"...)
	success := wire.Append(nil, answer{0, 2})
	steps := []func(*Conn){
		func(c *Conn) { _, _ = io.ReadFull(c, make([]byte, 5)) },
		func(c *Conn) { _, _ = io.ReadFull(c, make([]byte, len(request)-5)) },
		func(c *Conn) { c.exchange().receipt.Reset(); c.exchange().executed.Store(true) },
		func(c *Conn) { _, _ = c.executeOnce(question{opWrite, -1, 2}, openFile(t)) },
		func(c *Conn) { _, _ = c.Write(success) },
	}
	for last, want := range []struct {
		reply   []byte
		written int64 // by the second server
	}{{success, 2}, {success, 2}, {success, 2}, {success, 0}, {success, 0}} {
		ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
		testkit.Must(t, err)
		journal, err := sys.MemoryFile("journal", 0, nil)
		testkit.Must(t, err)
		client, fd := os.NewFile(uintptr(ends[0]), "client"), openFile(t)
		_, err = client.Write(request)
		testkit.Must(t, err)
		testkit.Must(t, unix.Shutdown(ends[0], unix.SHUT_WR))

		crashed, err := NewConn(ends[1], int(journal.Fd()))
		testkit.Must(t, err)
		for _, step := range steps[:last+1] {
			step(crashed)
		}
		crashed.worker.stop()
		next, err := NewConn(ends[1], int(journal.Fd()))
		testkit.Must(t, err)
		Serve(fd, next)
		next.Free()
		crashed.Free()

		reply, err := io.ReadAll(client)
		if written, _ := unix.Seek(fd, 0, io.SeekCurrent); !bytes.Equal(reply, want.reply) || written != want.written {
			t.Errorf("crash after step %d: reply %x, error %v, %d bytes written; want %+v", last, reply, err, written, want)
		}
		_, _, _ = client.Close(), journal.Close(), unix.Close(ends[1])
	}
}
