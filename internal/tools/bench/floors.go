package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cluster/pki"
	"ssi/lab"
)

// A floor is the least work that a figure needs. Those here are made by two plain Go programs on nodes 1 and 2, with
// one TLS connection between them. They print lines of "floor" and a number, like programs/moves.c.
const (
	floorMemory = "memory" // floorBytes into new pages, in s
	floorPipe   = "pipe"   // writer, pipe, relay, TLS, relay, pipe, reader, in MB/s
	floorTCP    = "tcp"    // the same with loopback connections instead of pipes
	floorTrip   = "trip"   // a round trip, in µs

	floorBytes = 1e9
	floorBlock = 256 << 10
	floorTrips = 2000
)

// batchedConn gathers TLS records into few system calls. Its data is sent by a Read, or by Flush.
type batchedConn struct {
	net.Conn
	*bufio.ReadWriter
}

func newBatchedConn(c net.Conn) batchedConn {
	return batchedConn{c, bufio.NewReadWriter(bufio.NewReaderSize(c, floorBlock), bufio.NewWriterSize(c, floorBlock))}
}

func (c batchedConn) Write(b []byte) (int, error) { return c.ReadWriter.Write(b) }

func (c batchedConn) Read(b []byte) (int, error) {
	if err := c.Flush(); err != nil {
		return 0, err
	}
	return c.ReadWriter.Read(b)
}

func floorTLS() (*tls.Config, error) {
	ca, err := pki.NewCA("bench", time.Now())
	if err != nil {
		return nil, err
	}
	key, err := pki.NewKey()
	if err != nil {
		return nil, err
	}
	m, err := ca.IssueMaterial(serverNode, pki.RoleNode, key, time.Now())
	if err != nil {
		return nil, err
	}
	c := plainTLS(m.TLS())
	c.VerifyConnection = nil // the handshake is not measured
	c.DynamicRecordSizingDisabled, c.SessionTicketsDisabled = true, true
	return c, nil
}

// runFloor is jobFloor. Its arguments are the kind and, on node 2, the address of node 1.
func runFloor(ctx context.Context, args []string) error {
	config, err := floorTLS()
	if err != nil {
		return err
	}
	if len(args) == 2 {
		c, err := new(net.Dialer).DialContext(ctx, "tcp", args[1])
		if err != nil {
			return err
		}
		defer c.Close()
		return receiveFloor(ctx, args[0], tls.Server(newBatchedConn(c), config))
	}
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.ParseIP(lab.Addr(1))})
	if err != nil {
		return err
	}
	defer l.Close()
	o, _ := json.Marshal(order{Argv: []string{args[0], l.Addr().String()}}) // it always marshals
	far, err := spawn(ctx, nil, os.Stdout, nodeBinary, "onnode", "2", benchInLab, jobArg, jobFloor, string(o))
	if err != nil {
		return err
	}
	_ = l.SetDeadline(time.Now().Add(movesTime)) // Accept fails too
	c, err := l.Accept()
	if err == nil {
		batched := newBatchedConn(c)
		err = errors.Join(sendFloor(ctx, args[0], tls.Client(batched, config)), batched.Flush(), c.Close())
	}
	return errors.Join(err, far.Wait())
}

func sendFloor(ctx context.Context, kind string, c *tls.Conn) error {
	if err := c.HandshakeContext(ctx); err != nil {
		return err
	}
	switch kind {
	case floorTrip:
		message := make([]byte, messageSize)
		took := make([]time.Duration, floorTrips)
		for i := range took {
			began := time.Now()
			if err := echo(c, message, message); err != nil {
				return err
			}
			took[i] = time.Since(began)
		}
		for _, d := range took {
			fmt.Println("floor", float64(d)/float64(time.Microsecond))
		}
		return nil
	case floorMemory:
		memory, err := newPages(unix.MAP_POPULATE)
		if err != nil {
			return err
		}
		if err := command(ctx, movesInLab, "warm", "0", "1", fmt.Sprint(int(floorBytes))); err != nil {
			return err
		}
		_, err = c.Write(memory)
		return err
	}
	r, w, err := localPair(kind)
	if err != nil {
		return err
	}
	defer r.Close()
	writer, err := spawn(ctx, w, os.Stdout, movesInLab, "write", "0", "1")
	if _ = w.Close(); err != nil {
		return err
	}
	return errors.Join(relay(c, r), writer.Wait())
}

func receiveFloor(ctx context.Context, kind string, c *tls.Conn) error {
	switch kind {
	case floorTrip:
		return relay(c, c)
	case floorMemory:
		memory, err := newPages(0)
		if err == nil {
			_, err = c.Read(memory[:1])
		}
		began := time.Now()
		for at := 0; at < len(memory) && err == nil; at += floorBlock {
			block := memory[at:min(at+floorBlock, len(memory))]
			_ = unix.Madvise(block, unix.MADV_POPULATE_WRITE) // otherwise the read faults them in
			if at == 0 {
				block = block[1:]
			}
			_, err = io.ReadFull(c, block)
		}
		fmt.Println("floor", time.Since(began).Seconds())
		return err
	}
	r, w, err := localPair(kind)
	if err != nil {
		return err
	}
	reader, err := spawn(ctx, r, nil, movesInLab, "read", "0", "1")
	if _ = r.Close(); err != nil {
		return errors.Join(err, w.Close())
	}
	return errors.Join(relay(w, c), w.Close(), reader.Wait())
}

// newPages maps floorBytes until the process exits.
func newPages(flags int) ([]byte, error) {
	return unix.Mmap(-1, 0, floorBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON|flags)
}

// relay copies by read and write, whatever shortcuts the two ends offer.
func relay(to io.Writer, from io.Reader) error {
	_, err := io.CopyBuffer(struct{ io.Writer }{to}, struct{ io.Reader }{from}, make([]byte, floorBlock))
	return err
}

func spawn(ctx context.Context, stdin, stdout *os.File, argv ...string) (*exec.Cmd, error) {
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	if cmd.Stderr = os.Stderr; stdin != nil {
		cmd.Stdin = stdin
	}
	if stdout != nil {
		cmd.Stdout = stdout
	}
	return cmd, cmd.Start()
}

// localPair returns the ends of a pipe or of a loopback connection. They block, so Go's poller is not involved.
func localPair(kind string) (r, w *os.File, err error) {
	ends := [2]int{-1, -1}
	if kind == floorPipe {
		err = unix.Pipe2(ends[:], unix.O_CLOEXEC)
	} else {
		ends, err = loopbackPair()
	}
	return os.NewFile(uintptr(ends[0]), kind), os.NewFile(uintptr(ends[1]), kind), err
}

func loopbackPair() (ends [2]int, err error) {
	listener, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return ends, err
	}
	defer unix.Close(listener)
	loopback := &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}
	bound := errors.Join(unix.Bind(listener, loopback), unix.Listen(listener, 1))
	at, named := unix.Getsockname(listener)
	ends[1], err = unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err = errors.Join(bound, named, err); err == nil {
		err = unix.Connect(ends[1], at)
	}
	if err == nil {
		ends[0], _, err = unix.Accept4(listener, unix.SOCK_CLOEXEC)
	}
	return ends, err
}
