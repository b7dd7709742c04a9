package rpc

import (
	"bufio"
	"net"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/spin"
	"ssi/internal/sys"
)

const (
	// pollTime is how long a connection may poll for an expected message. It covers the time between two commits of a
	// program that commits in a loop.
	pollTime = time.Millisecond
	// expectedReads allows for the batches that precede the next fsync: one for a new file, and one from the timer.
	expectedReads = 3
)

// buffered is a connection below TLS, which by itself makes a system call for each 16 KiB.
type buffered struct {
	net.Conn
	reader  *bufio.Reader
	expects int // the number of reads that may still poll; see Conn.Expect
	spinner spin.Spinner

	mu     sync.Mutex
	writer *bufio.Writer
	corked bool
}

// Buffer is a connection to put below TLS. A Conn over that, or over anything else with NetConn, reads and writes in
// large pieces.
func Buffer(conn net.Conn) net.Conn {
	return &buffered{Conn: conn, reader: bufio.NewReaderSize(conn, batchSize/2),
		writer: bufio.NewWriterSize(conn, batchSize/2)}
}

func (b *buffered) Read(p []byte) (int, error) {
	if b.expects > 0 && b.reader.Buffered() == 0 {
		b.expects--
		b.poll()
	}
	return b.reader.Read(p)
}

// poll briefly polls for input. It yields, because the kernel may have woken the peer's thread on this CPU.
func (b *buffered) poll() {
	if socket, ok := b.Conn.(syscall.Conn); ok {
		_ = sys.Control(socket, func(fd int) error { // the read reports any error
			b.spinner.UntilYielding(pollTime, func() bool { return sys.Events(fd, unix.POLLIN) != 0 })
			return nil
		})
	}
}

func (b *buffered) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.corked {
		return b.Conn.Write(p)
	}
	return b.writer.Write(p)
}

// cork begins or ends gathering what is written. It does nothing to nil.
func (b *buffered) cork(on bool) error {
	if b == nil {
		return nil
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.corked = on
	return b.writer.Flush()
}

// bufferOf is what Buffer has put below a connection, if it has.
func bufferOf(conn net.Conn) *buffered {
	if secure, ok := conn.(interface{ NetConn() net.Conn }); ok {
		conn = secure.NetConn()
	}
	b, _ := conn.(*buffered)
	return b
}
