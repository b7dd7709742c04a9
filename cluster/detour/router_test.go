package detour

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"ssi/cluster/member"
	"ssi/internal/id"
	"ssi/internal/testkit"
)

// peerEnv is set in the process that plays node 2.
const peerEnv = "SSI_TEST_DETOUR_PEER"

// networks are the formats of a node's addresses, with the prefix length.
type networks []string

func (ns networks) endpoints(n id.Node, port string) (all []string) {
	for _, format := range ns {
		host, _, _ := strings.Cut(fmt.Sprintf(format, n), "/")
		all = append(all, net.JoinHostPort(host, port))
	}
	return all
}

func shell(t *testing.T, format string, args ...any) string {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), "sh", "-ec", fmt.Sprintf(format, args...)).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v: %s", format, err, out)
	}
	return string(out)
}

// configure gives node n its addresses on the interfaces net0 and net1, with strict reverse-path filtering.
func (ns networks) configure(t *testing.T, n id.Node) {
	t.Helper()
	shell(t, "echo 1 >/proc/sys/net/ipv4/conf/all/rp_filter; echo 0 >/proc/sys/net/ipv6/conf/all/accept_dad")
	for i, format := range ns {
		address := fmt.Sprintf(format, n)
		if strings.Contains(address, ":") {
			address += " nodad" // otherwise it is tentative until a work queue has run, even without accept_dad
		}
		shell(t, "echo 0 >/proc/sys/net/ipv6/conf/net%d/accept_dad; ip link set net%[1]d up; ip addr add %s dev net%[1]d",
			i, address)
	}
}

func (ns networks) start(t *testing.T, self id.Node) (r *Router, stop func()) {
	view := &member.View{}
	for n := id.Node(1); n <= 2; n++ {
		addrs := ns.endpoints(n, "1985")
		view.Nodes = append(view.Nodes, member.Node{Node: n, Info: member.Info{Addr: addrs[0], Others: addrs[1:]}})
	}
	r = New(Config{Self: self, Addrs: ns.endpoints(self, "1985"), Members: func() *member.View { return view },
		Log: slog.Default(), round: 100 * time.Millisecond})
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		if err := r.Run(ctx); err != nil {
			t.Error(err)
		}
	})
	stop = func() { cancel(); wg.Wait() }
	t.Cleanup(stop)
	return r, stop
}

// playPeer runs node 2 and a TCP echo server on its first address, until its input ends.
func playPeer(t *testing.T, ns networks) {
	in := bufio.NewReader(os.Stdin)
	_, err := in.ReadString('\n') // the interfaces exist
	testkit.Must(t, err)
	ns.configure(t, 2)
	ns.start(t, 2)
	l, err := net.Listen("tcp", ns.endpoints(2, "7")[0])
	testkit.Must(t, err)
	fmt.Println("ready")
	conn, err := l.Accept()
	testkit.Must(t, err)
	go func() { _, _ = io.Copy(conn, conn) }()
	_, _ = io.Copy(io.Discard, in)
}

// startPeer connects node 2 to this network namespace through two switches, sw0 and sw1.
func startPeer(t *testing.T, ns networks) {
	peer := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	peer.Env = append(os.Environ(), peerEnv+"=1")
	peer.SysProcAttr, peer.Stderr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}, os.Stderr
	in, err := peer.StdinPipe()
	testkit.Must(t, err)
	out, err := peer.StdoutPipe()
	testkit.Must(t, err)
	testkit.Must(t, peer.Start())
	t.Cleanup(func() { _, _ = peer.Process.Kill(), peer.Wait() })
	for i := range ns {
		shell(t, `ip link add sw%d type bridge mcast_snooping 0; ip link add a%[1]d type veth peer name net%[1]d
ip link add b%[1]d type veth peer name net%[1]d netns %d; echo 1 >/proc/sys/net/ipv4/conf/sw%[1]d/arp_ignore
for l in a b; do ip link set ${l}%[1]d master sw%[1]d up; done; ip link set sw%[1]d up`, i, peer.Process.Pid)
	}
	_, err = fmt.Fprintln(in)
	testkit.Must(t, err)
	if line, err := bufio.NewReader(out).ReadString('\n'); line != "ready\n" {
		t.Fatalf("node 2: %q, %v", line, err)
	}
}

// testDetour checks that a TCP connection between the first addresses survives the loss of either network.
func testDetour(t *testing.T, ns networks) {
	if os.Getenv(peerEnv) != "" {
		playPeer(t, ns)
		return
	}
	testkit.Program(t, "ip")
	if !testkit.OwnNetwork(t) {
		return
	}
	startPeer(t, ns)
	ns.configure(t, 1)
	router, stop := ns.start(t, 1)
	conn, err := net.DialTimeout("tcp", ns.endpoints(2, "7")[0], testkit.Patience)
	testkit.Must(t, err)
	defer func() { _ = conn.Close() }()
	works := func(when string, detour bool) {
		t.Helper()
		testkit.Eventually(t, "the status "+when, func() bool {
			return strings.Contains(router.Status().Wrong, "does not reach node 2") == detour
		})
		testkit.Must(t, conn.SetDeadline(time.Now().Add(testkit.Patience)))
		_, err := conn.Write([]byte{1})
		if err == nil {
			_, err = conn.Read(make([]byte, 1))
		}
		if routes := shell(t, "ip route show proto 86; ip -6 route show proto 86"); err != nil || (routes != "") != detour {
			t.Fatalf("%s: %v; routes: %s; %+v", when, err, routes, router.Status())
		}
	}
	works("at first", false)

	shell(t, "ip link set sw0 down") // the nodes keep their carriers
	works("without the first switch", true)
	stop()
	router, _ = ns.start(t, 1)
	works("after a restart of the daemon", true)
	shell(t, "ip link set sw0 up")
	works("after the repair", false)

	shell(t, "ip link set a0 down")
	works("without the first cable", true)
	shell(t, "ip link set a0 up; ip link set a1 down")
	works("without the second cable", false)
}

func TestDetourIPv4(t *testing.T) { testDetour(t, networks{"10.1.0.%d/24", "10.2.0.%d/24"}) }
func TestDetourIPv6(t *testing.T) { testDetour(t, networks{"fd01::%d/64", "fd02::%d/64"}) }
