package served

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// Conn is a socket that records the current request and reply in a memory file, its journal. After a crash, a Conn
// with the same journal reads the same bytes again, and does not write any byte twice.
//
// Its unexported methods accept a nil Conn, which stands for a connection without a journal.
type Conn struct {
	net.Conn
	raw     syscall.RawConn
	mem     []byte
	journal *journal
	read    int // bytes of the input that Read has returned
	file    int // the journal's descriptor
	worker  worker
}

// journal is the layout of the memory file. A change requires a new version of the caller's stored state.
type journal struct {
	current       atomic.Uint64 // its lowest bit selects an exchange
	exchanges     [2]exchange
	input, output [questionSize + maxData]byte
}

const journalSize = 4096 + 2*maxData

// exchange is the state of one request and its reply.
type exchange struct {
	id       requestID    // only on the node of the process
	executed atomic.Bool  // only on the server; receipt is valid
	receipt  sys.Receipt  // see executeOnce
	size     atomic.Int64 // of the output; 0 before Write
	in, out  progress
}

// requestID is the number of a FUSE request and one of the operations that it needs.
type requestID struct {
	unique uint64
	op     uint8
}

// progress counts the bytes of calls whose results the kernel stores.
type progress struct {
	state   atomic.Int64 // twice the count, plus 1 if it does not include message.Len
	message sys.Mmsg
}

func (p *progress) bytes() int {
	state := p.state.Load()
	return int(state>>1 + state&1*int64(p.message.Len))
}

// transfer makes a call with p.message. wait is a method of syscall.RawConn.
func (p *progress) transfer(wait func(func(uintptr) bool) error, call func(fd int) error) (err error) {
	p.state.Store(int64(p.bytes()) << 1)
	p.message.Len = 0
	p.state.Add(1)
	waited := wait(func(fd uintptr) bool {
		err = call(int(fd))
		return !errors.Is(err, unix.EAGAIN)
	})
	return cmp.Or(waited, err)
}

// NewConn returns a Conn for a Unix stream socket and a memory file, which is empty unless an earlier Conn has used
// it. It takes neither descriptor, but Serve needs the second. The caller must call Free.
func NewConn(socket, file int) (c *Conn, err error) {
	own, err := unix.FcntlInt(uintptr(socket), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	f := os.NewFile(uintptr(own), "served file")
	defer func() { _ = f.Close() }()
	c = &Conn{file: file}
	if c.Conn, err = net.FileConn(f); err != nil {
		return nil, err
	}
	c.raw, err = c.Conn.(syscall.Conn).SyscallConn()
	if err = cmp.Or(err, unix.Ftruncate(file, journalSize)); err == nil {
		c.mem, err = unix.Mmap(file, 0, journalSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("map the journal of a served file: %w", err), c.Conn.Close())
	}
	c.journal = sys.Overlay[journal](c.mem)
	return c, nil
}

// SyscallConn implements syscall.Conn.
func (c *Conn) SyscallConn() (syscall.RawConn, error) { return c.raw, nil }

// Close ends the connection, even if a duplicate of the socket is stored.
func (c *Conn) Close() error {
	_ = c.raw.Control(func(fd uintptr) { _ = unix.Shutdown(int(fd), unix.SHUT_RDWR) }) // fails if it is closed
	return c.Conn.Close()
}

// Free closes the Conn and unmaps its journal.
func (c *Conn) Free() {
	c.worker.stop()
	_, _ = c.Close(), unix.Munmap(c.mem)
}

func (c *Conn) exchange() *exchange { return &c.journal.exchanges[c.journal.current.Load()&1] }

// Read returns the next input of the current exchange.
func (c *Conn) Read(b []byte) (int, error) {
	p, room := &c.exchange().in, c.journal.input[c.read:]
	if c.read == p.bytes() && len(b) > 0 {
		err := p.transfer(c.raw.Read, func(fd int) error {
			return p.message.Receive(fd, room[:min(len(b), len(room))], nil, nil, 0)
		})
		if c.read == p.bytes() {
			return 0, cmp.Or(err, io.EOF)
		}
	}
	n := copy(b, room[:p.bytes()-c.read])
	c.read += n
	return n, nil
}

// Write sends the whole output of the current exchange. Later calls ignore b, and send the rest of the first.
func (c *Conn) Write(b []byte) (int, error) {
	e := c.exchange()
	if e.size.Load() == 0 {
		e.size.Store(int64(copy(c.journal.output[:], b)))
	}
	for output := c.written(); e.out.bytes() < len(output); {
		if err := e.out.transfer(c.raw.Write, func(fd int) error {
			return e.out.message.Send(fd, output[e.out.bytes():], nil, nil, unix.MSG_NOSIGNAL)
		}); err != nil {
			return 0, err
		}
	}
	return len(b), nil
}

// written returns the output of the current exchange, which is empty before Write.
func (c *Conn) written() []byte {
	if c == nil {
		return nil
	}
	return c.journal.output[:c.exchange().size.Load()]
}

// begin starts an exchange. If the current one has the same non-zero ID, it is replayed instead.
func (c *Conn) begin(id requestID) {
	if c == nil {
		return
	}
	if c.read = 0; id.unique == 0 || id != c.exchange().id {
		c.journal.exchanges[^c.journal.current.Load()&1] = exchange{id: id}
		c.journal.current.Add(1)
	}
}
