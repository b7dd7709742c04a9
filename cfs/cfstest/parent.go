package cfstest

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	netrpc "net/rpc"
	"os"
	"os/signal"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// none is the argument or result of a call that has none.
type none = struct{}

// parent is the process that owns a cluster. Its exported methods are called by the test and the daemons.
type parent struct {
	spec
	relays   []*relay // by node
	disk     *disk    // of the export
	children sync.WaitGroup

	mu       sync.Mutex
	daemons  map[int]*process // that should run
	kept     map[keptName]int // descriptors
	addr     string           // of the server; "" while there is none
	boot     int
	deadline time.Time
	over     bool // nothing is started any more
}

type keptName struct {
	node int
	name string
}

// runParent serves the test on standard input until that is closed, or the cluster fails.
func runParent(s spec) error {
	ctx, cancel := signal.NotifyContext(context.Background(), unix.SIGTERM, unix.SIGINT, unix.SIGHUP)
	defer cancel()
	signal.Ignore(unix.SIGPIPE) // who reads the report may be gone
	p := &parent{spec: s, daemons: map[int]*process{}, kept: map[keptName]int{},
		deadline: time.Now().Add(s.Patience)}
	err := unix.Mount("cfstest", s.Base, "tmpfs", 0, "mode=755,size=100%")
	if err != nil {
		return errors.Join(fmt.Errorf("mount %s: %w", s.Base, err), os.Remove(s.Base))
	}
	if err = p.listen(cancel); err == nil {
		if err = p.watch(ctx); err != nil {
			p.report(err)
		}
	}
	return errors.Join(err, p.clean())
}

func (p *parent) listen(testEnded func()) error {
	for range p.Nodes + 1 {
		r, err := newRelay(netip.MustParseAddrPort("127.0.0.1:0"), p.Delay, p.serverAddr)
		if err != nil {
			return err
		}
		p.relays = append(p.relays, r)
	}
	calls, err := serveCalls(p.socket(parentNode), "Parent", p)
	if err != nil {
		return err
	}
	test, err := net.FileConn(os.Stdin)
	if err != nil {
		return fmt.Errorf("connection to the test: %w", err)
	}
	go calls.ServeConn(watched{test, testEnded})
	return nil
}

// watched tells of the end of a connection at once; net/rpc would first wait for the calls in progress.
type watched struct {
	net.Conn
	ended func()
}

func (w watched) Read(b []byte) (int, error) {
	n, err := w.Conn.Read(b)
	if err != nil {
		w.ended()
	}
	return n, err
}

// serveCalls serves the methods of receiver on a socket, as long as the process lives.
func serveCalls(socket, name string, receiver any) (*netrpc.Server, error) {
	calls := netrpc.NewServer()
	if err := calls.RegisterName(name, receiver); err != nil {
		return nil, err
	}
	_ = os.Remove(socket) // of the last daemon
	l, err := net.Listen("unix", socket)
	if err == nil {
		go calls.Accept(l)
	}
	return calls, err
}

// ask calls a method of a daemon.
func (s spec) ask(node int, method string, arg, result any) error {
	calls, err := netrpc.Dial("unix", s.socket(node))
	if err == nil {
		err = calls.Call("Daemon."+method, arg, result)
		_ = calls.Close()
	}
	if err != nil {
		return fmt.Errorf("%s of %s: %w", method, name(node), err)
	}
	return nil
}

// watch returns why the cluster has failed, or nil when the test has ended.
func (p *parent) watch(ctx context.Context) error {
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-tick.C:
		}
		p.mu.Lock()
		late, daemons := time.Now().After(p.deadline), maps.Clone(p.daemons)
		p.mu.Unlock()
		if late {
			return fmt.Errorf("the test hangs: no sign of life for %v", p.Patience)
		}
		for node, d := range daemons {
			if d.dead() && !d.doomed.Load() {
				return fmt.Errorf("the %s has ended unasked", name(node))
			}
		}
	}
	return nil
}

// clean leaves nothing. A loop device goes with the last user of its file system.
func (p *parent) clean() error {
	p.mu.Lock()
	p.over = true
	daemons := maps.Clone(p.daemons)
	p.mu.Unlock()
	for _, d := range daemons {
		_ = d.Kill() // it may have ended
	}
	for node := 1; node <= p.Nodes; node++ {
		_ = abort(p.dir(node)) // it may not be mounted
		p.dropAll(node)
	}
	err := errors.Join(unix.Unmount(p.Base, unix.MNT_DETACH), os.Remove(p.Base))
	if !within(patience, p.children.Wait) {
		err = errors.Join(err, fmt.Errorf("a killed daemon does not end:\n%s", kernelStacks()))
	}
	return err
}

// abort ends the FUSE connections of a client, so that all fail who wait in it, and unmounts it.
func abort(dir string) error {
	_ = unix.Unmount(dir+secondSuffix, unix.MNT_FORCE|unix.MNT_DETACH) // the kernel may have no passthrough
	return os.NewSyscallError("umount "+dir, unix.Unmount(dir, unix.MNT_FORCE|unix.MNT_DETACH))
}

// within reports whether f returns in time; if not it is left to the end of the process.
func within(d time.Duration, f func()) bool {
	done := make(chan none)
	go func() { f(); close(done) }()
	select {
	case <-done:
		return true
	case <-time.After(d):
		return false
	}
}

// poll waits until ok, for at most d.
func poll(d time.Duration, what string, ok func() bool) error {
	for end := time.Now().Add(d); !ok(); time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			return fmt.Errorf("not within %v: %s", d, what)
		}
	}
	return nil
}

// format makes the file systems and the places of the mounts.
func (p *parent) format() (err error) {
	if p.disk, err = newDisk(p.export(), p.Options); err != nil {
		return err
	}
	if p.Twin {
		if _, err := newDisk(p.twin(), p.Options); err != nil {
			return err
		}
	}
	for node := 1; node <= p.Nodes && err == nil; node++ {
		if err = os.Mkdir(p.dir(node), 0o755); err == nil && p.Local {
			err = unix.Mount(p.export(), p.dir(node), "", unix.MS_BIND, "")
		}
	}
	return err
}

// Alive puts off the end of the patience.
func (p *parent) Alive(none, *none) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.deadline = time.Now().Add(p.Patience)
	return nil
}

func (p *parent) serverAddr() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.addr
}

// Addr is where a node reaches the server.
func (p *parent) Addr(node int, addr *string) error {
	if *addr = p.serverAddr(); !p.Direct && node >= 0 && node < len(p.relays) {
		*addr = p.relays[node].listener.Addr().String()
	}
	if *addr == "" {
		return errors.New("no server runs")
	}
	return nil
}
