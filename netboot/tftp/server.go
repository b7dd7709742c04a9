package tftp

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/pin/tftp/v3"
)

// Port is the UDP port of TFTP.
const Port = 69

// maxBlock is the largest block: with its headers it fits into a frame of Ethernet.
const maxBlock = 1468

// Files is what may be asked for: the boot tree. The information must have the size
// of the content. A name that is not there is fs.ErrNotExist.
type Files interface {
	Open(name string) (io.ReadSeekCloser, fs.FileInfo, error)
}

// Limits bound the server; a zero field means the default.
type Limits struct {
	// Transfers is how many there may be at once, with those whose client does not
	// exist: these end after Retries. 512.
	Transfers int
	PerClient int           // at once of one address; 4
	Wait      time.Duration // for an acknowledgement before a datagram is sent again; 500 ms
	Retries   int           // how often it is sent again; 8
	Total     time.Duration // of one transfer; 15 min
}

func (l Limits) withDefaults() Limits {
	return Limits{
		Transfers: cmp.Or(l.Transfers, 512), PerClient: cmp.Or(l.PerClient, 4), Retries: cmp.Or(l.Retries, 8),
		Wait: cmp.Or(l.Wait, 500*time.Millisecond), Total: cmp.Or(l.Total, 15*time.Minute),
	}
}

// Transfer is the report of one request.
type Transfer struct {
	Client   netip.AddrPort
	Name     string // as asked for: up to MaxName bytes of anything; print with %q
	Size     int64  // of the file; 0 if there is none
	Bytes    int64  // that were sent
	Duration time.Duration
	// Probe is set when the client only wanted to know the size: it ended the
	// transfer after the options, which is no error (UEFI does so first).
	Probe bool
	Err   error // why it failed, or nil
}

// Config is what a Server needs.
type Config struct {
	Files Files
	// Dynamic, if set, makes the file for one machine (pxelinux.cfg/01-MAC). It
	// is asked when Files does not have the name; false means that there is none
	// either. It must not block.
	Dynamic func(client netip.Addr, name string) ([]byte, bool)
	// Log, if set, gets a report of each request that was served or refused. It
	// is called by several goroutines and must not block.
	Log    func(Transfer)
	Limits Limits
}

// Server serves files until Close.
type Server struct {
	cfg    Config
	door   *door
	server *tftp.Server
	ended  chan struct{} // closed by Close
	close  sync.Once
	wg     sync.WaitGroup
}

// Listen opens the socket of a Server; address is IPv4.
func Listen(address netip.AddrPort) (*net.UDPConn, error) {
	c, err := net.ListenUDP("udp4", net.UDPAddrFromAddrPort(address))
	if err != nil {
		return nil, fmt.Errorf("tftp: listen on %s: %w", address, err)
	}
	return c, nil
}

// New starts a server on a socket, which it takes.
func New(conn *net.UDPConn, cfg Config) *Server {
	cfg.Limits = cfg.Limits.withDefaults()
	if cfg.Log == nil {
		cfg.Log = func(Transfer) {}
	}
	s := &Server{cfg: cfg, ended: make(chan struct{}),
		door: &door{UDPConn: conn, limits: cfg.Limits, report: cfg.Log, active: map[netip.AddrPort]time.Time{},
			clients: map[netip.Addr]int{}}}
	s.server = tftp.NewServer(s.read, nil)
	s.server.SetTimeout(cfg.Limits.Wait)
	s.server.SetRetries(cfg.Limits.Retries)
	s.server.SetBackoff(func(int) time.Duration { return 0 }) // Wait has passed
	s.server.SetBlockSizeNegotiation(false)                   // it does not know the interface behind the door
	s.server.SetBlockSize(maxBlock)
	s.wg.Go(func() { _ = s.server.Serve(s.door) }) // fails only where the address is none
	return s
}

// Close ends all transfers and waits for them: for one whose client is silent as long
// as Limits say.
func (s *Server) Close() error {
	s.close.Do(func() {
		close(s.ended)
		_ = s.door.Close() // the library does not, if it has not begun to serve
		s.server.Shutdown()
		s.wg.Wait()
	})
	return nil
}

// The causes of a transfer that the server ended.
var (
	errEnded = errors.New("the server is stopping")
	errLong  = errors.New("it took too long")
)

// read serves one request; it is called by the library.
func (s *Server) read(name string, client io.ReaderFrom) error {
	addr := client.(tftp.OutgoingTransfer).RemoteAddr()
	from := addr.AddrPort()
	defer s.door.leave(from)
	t := Transfer{Client: from, Name: name}
	begun := time.Now()
	content, size, err := s.find(from.Addr(), name)
	if err == nil {
		defer content.Close()
		t.Size = size
		client.(tftp.OutgoingTransfer).SetSize(size)
		r := &reader{from: content, left: size, ended: s.ended, until: begun.Add(s.cfg.Limits.Total)}
		t.Bytes, err = client.ReadFrom(r)
		var silent net.Error
		switch {
		case errors.As(err, &silent) && silent.Timeout():
			err = fmt.Errorf("the client did not answer: %w", err)
		case err != nil && !r.asked:
			t.Probe, err = true, nil
		}
	}
	t.Duration, t.Err = time.Since(begun), err
	s.cfg.Log(t)
	return err
}

// find opens what a request asks for. Some firmware writes a slash before the
// name; all others are compared as they are.
func (s *Server) find(client netip.Addr, name string) (io.ReadCloser, int64, error) {
	name = strings.TrimLeft(name, "/")
	f, info, err := s.cfg.Files.Open(name)
	if err == nil {
		return f, info.Size(), nil
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return nil, 0, err
	}
	if s.cfg.Dynamic != nil {
		if data, ok := s.cfg.Dynamic(client, name); ok {
			return io.NopCloser(strings.NewReader(string(data))), int64(len(data)), nil
		}
	}
	return nil, 0, errors.New("there is no such file")
}

// reader gives a transfer its file: as many bytes as were told, and an error when the
// transfer is to end.
type reader struct {
	from  io.Reader
	left  int64
	ended <-chan struct{}
	until time.Time
	asked bool // the client wants the content
}

func (r *reader) Read(b []byte) (int, error) {
	r.asked = true
	select {
	case <-r.ended:
		return 0, errEnded
	default:
	}
	switch {
	case r.left == 0:
		return 0, io.EOF
	case time.Now().After(r.until):
		return 0, errLong
	}
	n, err := r.from.Read(b[:min(int64(len(b)), r.left)])
	r.left -= int64(n)
	switch {
	case r.left == 0:
		return n, nil
	case errors.Is(err, io.EOF):
		// The library takes the bare error for the end of the file.
		return n, fmt.Errorf("the file is shorter than it was: %w", io.ErrUnexpectedEOF)
	}
	return n, err
}
