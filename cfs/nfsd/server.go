package nfsd

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// MaxClients is how many may be admitted: all nodes of a cluster, each at a few addresses.
	MaxClients = 1024

	control = "/proc/fs/nfsd" // of the file system nfsd
	caches  = "/proc/net/rpc" // what the kernel would ask mountd
	forever = "2147483647"    // the time at which an entry ends, seconds since 1970
	domain  = "ssi"           // of all clients, which have the same rights
	nobody  = "65534"         // anonymous user and group; nobody becomes them
	leases  = "/proc/sys/fs/leases-enable"

	// mark is there while the server is one of this package, and has Config.Clients.
	mark = "/run/ssi/nfsd"

	// Flags of an export, of linux/include/uapi/linux/nfsd/export.h.
	flagAsync          = 0x0010
	flagNoSubtreeCheck = 0x0400
	flagFSID           = 0x2000
)

// Config is what is served, and how.
type Config struct {
	Root string // a directory of a file system that can be exported; "": only what is mounted below is served
	// In calls f on a thread of its own whose mounts are those to serve; f makes a namespace of them.
	In      func(f func() error) error
	Listen  []netip.AddrPort // addresses of this machine
	Clients string           // a file where it is kept who has locks, so that they get them back
	Threads int              // at least 1
	// Lease is for how long the locks of a client outlive its last word, and Grace how long it has to get them
	// back after a start; whole seconds, at least 10.
	Lease, Grace time.Duration
	Async        bool // answer before the data is on the disk
	// Fail is told what goes wrong later, from another goroutine.
	Fail func(error)
}

// Server is the kernel's.
type Server struct {
	Config
	admitted map[netip.Addr]bool
	flags    int
	tree     tree
	tracker  *tracker
}

// Start serves the root, without what is mounted below it. The module nfsd must be there. The caller must Stop the
// server if it is to end.
func Start(ctx context.Context, c Config) (*Server, error) {
	if err := mountControl(); err != nil {
		return nil, err
	}
	s := &Server{admitted: map[netip.Addr]bool{}, flags: flagFSID | flagNoSubtreeCheck, Config: c}
	if c.Async {
		s.flags |= flagAsync
	}
	if err := s.free(); err != nil {
		return nil, err
	}
	if err := s.Stop(); err != nil { // settings can be changed only while there are no threads
		return nil, err
	}
	for _, o := range [][2]string{
		{leases, "0"},
		{filepath.Join(control, "versions"), "-3 +4 -4.0 +4.1 +4.2"},
		{filepath.Join(control, "nfsv4leasetime"), fmt.Sprint(int(c.Lease.Seconds()))},
		{filepath.Join(control, "nfsv4gracetime"), fmt.Sprint(int(c.Grace.Seconds()))},
	} {
		if err := order(o[0], o[1]); err != nil {
			return nil, err
		}
	}
	for _, at := range c.Listen {
		if err := listen(ctx, at); err != nil {
			return nil, err
		}
	}
	var err error
	if s.tracker, err = track(ctx, c.Clients, c.Fail); err != nil {
		return nil, err
	}
	err = errors.Join(os.MkdirAll(filepath.Dir(mark), 0o755), os.WriteFile(mark, []byte(c.Clients), 0o600))
	if err == nil {
		err = order(filepath.Join(control, "threads"), fmt.Sprint(max(1, c.Threads)))
	}
	if err != nil {
		_ = os.Remove(mark) // else the next server would be taken for one of ours
		s.tracker.cancel()
		<-s.tracker.ended
		return nil, err
	}
	if err := admit(netip.IPv4Unspecified(), " "+domain); err != nil { // nobody's address, which makes the domain
		return nil, err
	}
	return s, s.Export(nil)
}

// Admit says which addresses may mount and use the root, and no others. It takes effect at once, also for those
// that have it mounted.
func (s *Server) Admit(clients []netip.Addr) error {
	if len(clients) > MaxClients {
		return fmt.Errorf("nfsd: %d clients exceed the limit of %d", len(clients), MaxClients)
	}
	now := map[netip.Addr]bool{}
	for _, a := range clients {
		now[a.Unmap()] = true
	}
	for a := range now {
		if !s.admitted[a] {
			if err := admit(a, " "+domain); err != nil {
				return err
			}
			s.admitted[a] = true
		}
	}
	for a := range s.admitted {
		if !now[a] {
			if err := admit(a, ""); err != nil { // an entry without a domain refuses
				return err
			}
			delete(s.admitted, a)
		}
	}
	return nil
}

func admit(a netip.Addr, domain string) error {
	return order(filepath.Join(caches, "auth.unix.ip", "channel"), "nfsd "+a.String()+" "+forever+domain)
}

// free reports an error if the kernel serves somebody else's exports.
func (s *Server) free() error {
	threads, err := os.ReadFile(filepath.Join(control, "threads"))
	if err != nil || string(threads) == "0\n" {
		return nil //nolint:nilerr // EIO, if there are none
	}
	if who, err := os.ReadFile(mark); err != nil || string(who) != s.Clients {
		return errors.New("nfsd: this machine already runs an NFS server; " +
			"stop nfs-kernel-server first, or export the root with it")
	}
	return nil
}

// Stop ends the server. Clients wait until it is back.
func (s *Server) Stop() error {
	defer func() { // the kernel forgets the exports with its last thread
		s.tree.close()
		s.tree = tree{}
	}()
	path := filepath.Join(control, "threads")
	if b, err := os.ReadFile(path); err != nil || string(b) == "0\n" { // EIO, if there are none
		return err
	}
	if err := order(path, "0"); err != nil {
		return err
	}
	if s.tracker != nil {
		<-s.tracker.ended // with the server
	}
	return os.Remove(mark)
}

// mountControl makes the kernel's files of the server appear.
func mountControl() error {
	if _, err := os.Stat(filepath.Join(control, "threads")); err == nil || !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := unix.Mount("nfsd", control, "nfsd", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, ""); err != nil {
		return fmt.Errorf("nfsd: mount the nfsd file system (requires the nfsd kernel module): %w", err)
	}
	return nil
}

// listen gives the kernel a socket: so it serves nowhere else.
func listen(ctx context.Context, at netip.AddrPort) error {
	var c net.ListenConfig
	c.SetMultipathTCP(false) // Go's default, which nfsd refuses
	l, err := c.Listen(ctx, "tcp", at.String())
	if err != nil {
		return fmt.Errorf("nfsd: %w", err)
	}
	defer func() { _ = l.Close() }()
	f, err := l.(*net.TCPListener).File()
	if err != nil {
		return fmt.Errorf("nfsd: %w", err)
	}
	defer func() { _ = f.Close() }()
	return order(filepath.Join(control, "portlist"), fmt.Sprint(f.Fd()))
}

// order writes a line to a file of the kernel, in one write(2): each is an order.
func order(path, text string) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return fmt.Errorf("nfsd: %w", err)
	}
	defer func() { _ = f.Close() }()
	if _, err := f.WriteString(text + "\n"); err != nil {
		return fmt.Errorf("nfsd: %q: %w", text, err)
	}
	return nil
}
