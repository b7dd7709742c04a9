package netboot

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/insomniacslk/dhcp/dhcpv4/nclient4"
	"github.com/pin/tftp/v3"

	"ssi/cluster/registry"
	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/internal/vm"
	"ssi/netboot/machine"
)

// oneNode is a cluster of one node.
type oneNode struct{}

func (oneNode) Self() id.Node           { return 1 }
func (oneNode) State(id.Node) api.State { return api.NeverUp }
func (oneNode) Named(string) id.Node    { return 0 }
func (oneNode) At(netip.Addr) id.Node   { return 0 }
func (oneNode) Given(n id.Node) bool    { return n == 1 }
func (oneNode) Credential(context.Context, id.Node, time.Duration) ([]byte, error) {
	return nil, errors.New("not in this test")
}
func (oneNode) Revoke(context.Context, id.Node, string) error { return nil }

// wire is a segment with nodes that boot machines, and a machine.
type wire struct {
	t       *testing.T
	segment *vm.Segment
	machine *vm.Netns // with eth0, 10.9.0.50
	reg     *memory
}

func newWire(t *testing.T) *wire {
	t.Helper()
	testkit.NeedRoot(t, "it makes network namespaces")
	if _, err := os.Stat("/dev/net/tun"); err != nil {
		t.Skipf("no tap interfaces: %v", err)
	}
	n, err := vm.New(t.TempDir(), 1)
	testkit.Must(t, err)
	t.Cleanup(func() {
		if err := n.Close(); err != nil {
			t.Error(err)
		}
	})
	w := &wire{t: t, reg: &memory{store: registry.NewStore()}}
	if w.segment, err = n.Segment("ic"); err != nil {
		t.Fatal(err)
	}
	w.machine = w.host("eth0", "10.9.0.50/24")
	return w
}

// host is a network namespace on the segment; names are unique on it.
func (w *wire) host(ifname, addr string) *vm.Netns {
	w.t.Helper()
	ns, err := vm.NewNetns()
	if err != nil {
		w.t.Skipf("no network namespace: %v", err)
	}
	w.t.Cleanup(func() { _ = ns.Close() })
	tap, err := w.segment.Tap(ns, ifname, netip.MustParsePrefix(addr))
	testkit.Must(w.t, err)
	w.t.Cleanup(func() { _ = tap.Close() })
	return ns
}

// on does something on the machine.
func (w *wire) on(f func() error) {
	w.t.Helper()
	testkit.Must(w.t, w.machine.Do(f))
}

// node is a node that boots machines while it serves.
type node struct {
	*Service
	w    *wire
	ns   *vm.Netns
	addr netip.Addr
	said *testkit.Log

	makes atomic.Int32 // calls of Make
	alone func()       // ends what is done beside Work
}

// node makes one; enable says that it has settings and boot files of its own.
func (w *wire) node(ifname, addr string, enable bool) *node {
	w.t.Helper()
	p := netip.MustParsePrefix(addr)
	n := &node{w: w, ns: w.host(ifname, addr), addr: p.Addr(), said: testkit.NewLog(w.t, addr)}
	n.Service = New(Config{
		Settings: config.Netboot{Enable: enable, Mode: config.ModePool, Unknown: config.UnknownWait, Range: "10.9.0.100-10.9.0.199", HTTPPort: config.HTTPPort},
		Dir:      filepath.Join(w.t.TempDir(), "netboot"), Root: w.t.TempDir(), Capable: true,
		Make:     func(context.Context, string) error { n.makes.Add(1); return nil },
		Address:  func(string) (string, netip.Prefix, error) { return ifname, p, nil },
		Registry: w.reg, Table: machine.NewTable(w.reg, oneNode{}), Log: n.said.Logger, Alarm: func(string) {},
		Watch: func(string, uint64) (*registry.Watch, error) { return nil, errors.New("not in this test") },
	})
	if enable {
		testkit.Must(w.t, os.MkdirAll(n.Dir, 0o700))
		for name, b := range map[string][]byte{stampName: []byte(given), kernelName: bzImage(), initramfsName: archive(16 << 20)} {
			testkit.Must(w.t, os.WriteFile(filepath.Join(n.Dir, name), b, 0o600))
		}
	}
	n.alone = assist(n.Service)
	w.t.Cleanup(func() { n.alone() })
	return n
}

// assist does what is done beside Work until stop.
func assist(s *Service) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() { defer close(done); s.Assist(ctx) }()
	return func() { cancel(); <-done }
}

// serve has the node serve until stop, as it does while it holds init.
func (n *node) serve() (stop func()) {
	n.w.t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- n.ns.Do(func() error { n.Work(ctx); return nil }) }()
	stopped := false
	stop = func() {
		if !stopped {
			stopped = true
			cancel()
			if err := <-done; err != nil {
				n.w.t.Error(err)
			}
		}
	}
	n.w.t.Cleanup(stop)
	return stop
}

// bzImage is what looks like a kernel
// (Documentation/arch/x86/boot.rst).
func bzImage() []byte {
	b := make([]byte, 2*512+16*64)
	b[0x1f1], b[0x1f4] = 1, 64
	b[0x1fe], b[0x1ff] = 0x55, 0xaa
	copy(b[0x202:], "HdrS")
	b[0x206], b[0x207] = 0x0f, 0x02
	b[0x20f] = 0x01
	copy(b[0x300:], "6.12.0-test (somebody) #1 SMP\x00")
	return b
}

// archive is an initramfs with a file of so many bytes.
func archive(size int) []byte {
	var b bytes.Buffer
	member := func(name string, mode, size int) {
		fmt.Fprintf(&b, "070701%08x%08x%08x%08x%08x%08x%08x%08x%08x%08x%08x%08x%08x", 1, mode, 0, 0, 1, 0, size, 0, 0, 0, 0, len(name)+1, 0)
		b.WriteString(name)
		b.Write(make([]byte, 1+(4-(110+len(name)+1)%4)%4))
	}
	member("data", 0o100644, size)
	for i := range size / 4 {
		b.Write([]byte{byte(i), byte(i >> 8), byte(i >> 16), byte(i % 251)})
	}
	member("TRAILER!!!", 0, 0)
	return b.Bytes()
}

// lease asks for an address as a new client would.
func (w *wire) lease() (addr string) {
	w.t.Helper()
	w.on(func() error {
		c, err := nclient4.New("eth0", nclient4.WithTimeout(2*time.Second), nclient4.WithRetry(15))
		if err != nil {
			return err
		}
		defer func() { _ = c.Close() }()
		l, err := c.Request(w.t.Context())
		if err == nil {
			addr = l.ACK.YourIPAddr.String()
		}
		return err
	})
	return addr
}

// dial connects from the machine.
func (w *wire) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	return dialFrom(ctx, w.machine, network, addr)
}

func dialFrom(ctx context.Context, ns *vm.Netns, network, addr string) (c net.Conn, err error) {
	err = ns.Do(func() (err error) {
		c, err = (&net.Dialer{Timeout: time.Second, FallbackDelay: -1}).DialContext(ctx, network, addr)
		return err
	})
	return c, err
}

// A service that ends in the middle of a transfer, and is started anew, as with the
// daemon: addresses stay, a download goes on where it was, and all servers answer.
func TestServiceAgain(t *testing.T) {
	w := newWire(t)
	n := w.node("s0", "10.9.0.1/24", true)
	stop := n.serve()
	addr := w.lease()
	if !strings.HasPrefix(addr, "10.9.0.1") {
		t.Errorf("leased %s", addr)
	}
	client := &http.Client{Transport: &http.Transport{DialContext: w.dial, DisableKeepAlives: true}, Timeout: testkit.Patience}
	url := "http://10.9.0.1:8067/" + initramfsName
	whole := archive(16 << 20) // it takes long, and who takes nothing for a while is cut off
	res, err := client.Get(url)
	testkit.Must(t, err)
	etag := res.Header.Get("ETag")
	got, err := io.ReadAll(io.LimitReader(res.Body, int64(len(whole)/8)))
	testkit.Must(t, err)
	stop()
	n.alone()
	more, err := io.ReadAll(res.Body)
	_ = res.Body.Close()
	if err == nil {
		t.Error("the transfer does not fail with the service")
	}
	got = append(got, more...)
	if len(got) >= len(whole) {
		t.Fatalf("%d bytes came though the service ended", len(got))
	}
	if _, err := client.Get(url); err == nil {
		t.Error("a service that ended answers")
	}

	n.alone = assist(n.Service)
	n.serve()
	testkit.Eventually(w.t, "the download goes on", func() bool {
		req, err := http.NewRequest(http.MethodGet, url, nil)
		testkit.Must(t, err)
		req.Header.Set("Range", fmt.Sprintf("bytes=%d-", len(got)))
		req.Header.Set("If-Range", etag)
		res, err := client.Do(req)
		if err != nil {
			return false
		}
		defer func() { _ = res.Body.Close() }()
		rest, err := io.ReadAll(res.Body)
		if err != nil || res.StatusCode != http.StatusPartialContent || len(got)+len(rest) != len(whole) {
			t.Fatalf("the rest: %s, %d bytes after %d, %v", res.Status, len(rest), len(got), err)
		}
		got = append(got, rest...)
		return true
	})
	if sha256.Sum256(got) != sha256.Sum256(whole) {
		t.Error("what was resumed is not the file")
	}
	if again := w.lease(); again != addr {
		t.Errorf("leased %s, before %s", again, addr)
	}
	if got := n.makes.Load(); got != 1 {
		t.Errorf("the boot files were made %d times", got)
	}
	w.on(func() error { // a transfer would have a socket of another namespace; what is refused has none
		c, err := tftp.NewClient("10.9.0.1:69")
		if err != nil {
			return err
		}
		if _, err := c.Receive("nosuch", "mail"); err == nil || !strings.Contains(err.Error(), "code: 4,") {
			t.Errorf("by TFTP: %v", err)
		}
		return nil
	})
}

// A machine gets all of what it is fetching when the node loses init, and others are served when it has it again.
func TestTermEnds(t *testing.T) {
	w := newWire(t)
	n := w.node("s0", "10.9.0.1/24", true)
	stop := n.serve()
	client := &http.Client{Transport: &http.Transport{DialContext: w.dial, DisableKeepAlives: true}, Timeout: testkit.Patience}
	fetch := func() (res *http.Response) {
		testkit.Eventually(t, "an answer", func() (ok bool) {
			var err error
			res, err = client.Get("http://10.9.0.1:8067/" + initramfsName)
			return err == nil
		})
		return res
	}
	whole := archive(16 << 20) // it takes long, and who takes nothing for a while is cut off
	first := fetch()
	stop()
	n.serve()
	complete := func(res *http.Response) {
		t.Helper()
		got, err := io.ReadAll(res.Body)
		if err != nil || !bytes.Equal(got, whole) {
			t.Errorf("%d of %d bytes, %v", len(got), len(whole), err)
		}
		_ = res.Body.Close()
	}
	complete(first)
	complete(fetch())
}

// A boot file that is replaced while the service runs is looked at and served.
func TestReplacedFile(t *testing.T) {
	w := newWire(t)
	n := w.node("s0", "10.9.0.1/24", true)
	n.serve()
	client := &http.Client{Transport: &http.Transport{DialContext: w.dial, DisableKeepAlives: true}, Timeout: testkit.Patience}
	size := func() int64 {
		res, err := client.Get("http://10.9.0.1:8067/" + initramfsName)
		if err != nil {
			return -1
		}
		defer func() { _ = res.Body.Close() }()
		got, err := io.Copy(io.Discard, res.Body)
		if err != nil || res.StatusCode != http.StatusOK {
			return -1
		}
		return got
	}
	testkit.Eventually(w.t, "the initramfs is served", func() bool { return size() > 0 })
	b := archive(1 << 20)
	name := filepath.Join(n.Dir, initramfsName)
	testkit.Must(t, errors.Join(os.WriteFile(name+".new", b, 0o600), os.Rename(name+".new", name)))
	testkit.Eventually(w.t, "the new one is", func() bool { return size() == int64(len(b)) })
}

// The next init serves what it fetched from the last one, with its leases, and does
// not look into the files again: they are those that the cluster checked.
func TestTakeOver(t *testing.T) {
	w := newWire(t)
	first, next := w.node("s0", "10.9.0.1/24", true), w.node("s1", "10.9.0.2/24", false)
	stop := first.serve()
	addr := w.lease()
	shared, _, err := readShared(w.reg.Stale())
	if err != nil || shared == nil {
		t.Fatalf("nothing is shared: %v", err)
	}
	next.dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
		return dialFrom(ctx, next.ns, network, addr)
	}
	testkit.Must(t, next.fetchAll(t.Context(), shared))
	stop()
	if _, err := next.stock.entry(initramfsName, func(io.ReaderAt, int64) error { return errors.New("it is looked into again") }); err != nil {
		t.Error(err)
	}
	next.serve()
	if again := w.lease(); again != addr {
		t.Errorf("leased %s, before %s", again, addr)
	}
	testkit.Eventually(w.t, "the next one has told the others", func() bool {
		now, _, err := readShared(w.reg.Stale())
		return err == nil && now.Server == "10.9.0.2:8067" && now.Settings.Enable
	})
}

// A node that has not fetched the boot files when it gets to hold init gets them from the one before, which admits nobody
// any more.
func TestTakeOverWithoutFiles(t *testing.T) {
	w := newWire(t)
	first, next := w.node("s0", "10.9.0.1/24", true), w.node("s1", "10.9.0.2/24", false)
	stop := first.serve()
	testkit.Eventually(t, "the first one serves", func() bool { return first.Status().Does != "" })
	stop()
	client := &http.Client{Transport: &http.Transport{DialContext: w.dial, DisableKeepAlives: true}, Timeout: testkit.Patience}
	res, err := client.Post("http://10.9.0.1:8067"+machine.PathAdmit, "application/json", strings.NewReader("{}"))
	testkit.Must(t, err)
	_ = res.Body.Close()
	if res.StatusCode != http.StatusServiceUnavailable {
		t.Errorf("a node that lost init answers %s to a machine", res.Status)
	}
	next.dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
		return dialFrom(ctx, next.ns, network, addr)
	}
	next.serve()
	testkit.Eventually(t, "the next one serves", func() bool { return next.Status().Does != "" })
	if res, err = client.Get("http://10.9.0.2:8067/" + initramfsName); err != nil {
		t.Fatal(err)
	}
	got, err := io.ReadAll(res.Body)
	_ = res.Body.Close()
	if want := archive(16 << 20); err != nil || !bytes.Equal(got, want) {
		t.Errorf("the next one gives out %d bytes of %d, %v", len(got), len(want), err)
	}
}

// Damaged boot files are named, never offered, and taken when they are right again.
func TestDamagedFiles(t *testing.T) {
	w := newWire(t)
	n := w.node("s0", "10.9.0.1/24", true)
	write := func(name string, b []byte) {
		t.Helper()
		testkit.Must(t, os.WriteFile(filepath.Join(n.Dir, name), b, 0o600))
	}
	whole := archive(1 << 20)
	for name, b := range map[string][]byte{kernelName: bzImage()[:1500], initramfsName: whole[:len(whole)/2]} {
		good, err := os.ReadFile(filepath.Join(n.Dir, name))
		testkit.Must(t, err)
		write(name, b)
		stop := n.serve()
		n.said.Await(t, filepath.Join(n.Dir, name)+" cannot be offered for booting: ")
		if _, err := w.dial(t.Context(), "tcp4", "10.9.0.1:8067"); err == nil {
			t.Error("it serves all the same")
		}
		stop()
		write(name, good)
	}
	n.serve()
	testkit.Eventually(w.t, "it serves", func() bool {
		c, err := w.dial(t.Context(), "tcp4", "10.9.0.1:8067")
		if err == nil {
			_ = c.Close()
		}
		return err == nil
	})
}

// A mirror leaves nothing behind of what is not the right file, and says what came.
func TestMirrorOfGarbage(t *testing.T) {
	for name, reply := range map[string]func(http.ResponseWriter){
		"SHA-256":         func(w http.ResponseWriter) { _, _ = w.Write(bytes.Repeat([]byte("x"), 100)) },
		"unexpected EOF":  func(w http.ResponseWriter) { w.Header().Set("Content-Length", "100"); _, _ = w.Write([]byte("x")) },
		"HTTP status 503": func(w http.ResponseWriter) { w.WriteHeader(http.StatusServiceUnavailable) },
	} {
		t.Run(name, func(t *testing.T) {
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { reply(w) }))
			defer server.Close()
			dir := t.TempDir()
			s := New(Config{Dir: dir, Registry: &memory{store: registry.NewStore()}, Log: slog.New(slog.DiscardHandler)})
			err := s.fetchAll(t.Context(), &Shared{Server: strings.TrimPrefix(server.URL, "http://"),
				Files: []File{{Name: kernelName, Size: 100, Sum: strings.Repeat("00", sha256.Size)}}})
			if err == nil || !strings.Contains(err.Error(), name) || !strings.Contains(err.Error(), kernelName) {
				t.Errorf("it says %v", err)
			}
			if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
				t.Errorf("left are %v, %v", left, err)
			}
		})
	}
	gone := httptest.NewServer(http.NotFoundHandler())
	gone.Close()
	s := New(Config{Dir: t.TempDir(), Registry: &memory{store: registry.NewStore()}, Log: slog.New(slog.DiscardHandler)})
	dials := 0
	dial := s.dial
	s.dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
		dials++
		return dial(ctx, network, addr)
	}
	var files []File
	for _, name := range append(loaderNames(), kernelName, initramfsName) {
		files = append(files, File{Name: name, Size: 1, Sum: strings.Repeat("00", sha256.Size)})
	}
	if err := s.fetchAll(t.Context(), &Shared{Server: strings.TrimPrefix(gone.URL, "http://"), Files: files}); err == nil || dials != 1 {
		t.Errorf("a node that is gone is asked %d times: %v", dials, err)
	}
}
