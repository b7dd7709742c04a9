package services_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/mdlayher/packet"
	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/internal/testkit"
	"ssi/internal/vm"
)

// outsider is a client of testdata/answer.c outside the cluster. Its interface is eth0.
type outsider struct {
	*vm.Netns
	t    *testing.T
	vip  string
	from net.IP // nil: its usual address
}

// dial connects to a host and port, and returns the server's letter, or "" if no server answers.
func (o *outsider) dial(network, host string, port int) (conn net.Conn, letter string) {
	d := net.Dialer{Timeout: 2 * time.Second}
	if o.from != nil {
		d.LocalAddr = &net.TCPAddr{IP: o.from}
	}
	if o.Do(func() (err error) {
		conn, err = d.Dial(network, net.JoinHostPort(host, fmt.Sprint(port)))
		return err
	}) != nil {
		return nil, ""
	}
	if letter, _ = order(conn, "?", d.Timeout); letter == "" {
		_ = conn.Close()
		return nil, ""
	}
	o.t.Cleanup(func() { _ = conn.Close() })
	return conn, letter
}

// order sends a command to a server and returns the server's letter.
func order(conn net.Conn, what string, patience time.Duration) (string, error) {
	_ = conn.SetDeadline(time.Now().Add(patience))
	if _, err := io.WriteString(conn, what); err != nil {
		return "", err
	}
	var letter [1]byte
	n, err := conn.Read(letter[:])
	return string(letter[:n]), err
}

// reach connects to the virtual address until it has a connection to each of these servers.
func (o *outsider) reach(network string, port int, letters ...string) map[string]net.Conn {
	o.t.Helper()
	conns := map[string]net.Conn{}
	var others []net.Conn // kept open, so that their servers are not the least busy
	ctx, cancel := context.WithTimeout(o.t.Context(), testkit.Patience)
	defer cancel()
	for range retry.Until(ctx, time.Millisecond, 500*time.Millisecond) {
		conn, letter := o.dial(network, o.vip, port)
		if slices.Contains(letters, letter) && conns[letter] == nil {
			conns[letter] = conn
		} else if conn != nil {
			others = append(others, conn)
		}
		if len(conns) == len(letters) {
			for _, conn := range others {
				_ = conn.Close()
			}
			return conns
		}
	}
	o.t.Fatalf("%s port %d: of the servers %q only these were reached: %v", network, port, letters, conns)
	return nil
}

// works checks that the connections to these servers still work.
func (o *outsider) works(when string, conns map[string]net.Conn, letters ...string) {
	o.t.Helper()
	for _, want := range letters {
		if got, err := order(conns[want], "?", testkit.Patience); got != want {
			o.t.Fatalf("%s: the connection to %s answers %q: %v", when, want, got, err)
		}
	}
}

// drains checks that a server is a backend only while it listens, and keeps its connections afterwards.
func (o *outsider) drains(conn net.Conn, port int) {
	o.t.Helper()
	letter, err := order(conn, "l", testkit.Patience)
	testkit.Must(o.t, err)
	second := o.reach("tcp", port+1, letter)
	_, err = order(conn, "c", testkit.Patience)
	testkit.Must(o.t, err)
	if conn, _ := o.dial("tcp", o.vip, port+1); conn != nil {
		o.t.Error("a closed listener has got a connection")
	}
	o.works("after its listener was closed", second, letter)
}

// voices records the nodes that announced an address by ARP, in order and without consecutive repeats.
type voices struct {
	mu    sync.Mutex
	nodes []id.Node // by the last byte of the hardware address
	since time.Time // when the last node began
}

// listen records ARP announcements of addr until the test ends. Unless every is 0, it sends requests at that interval.
func (o *outsider) listen(addr string, every time.Duration) *voices {
	o.t.Helper()
	var conn *packet.Conn
	var link *net.Interface
	testkit.Must(o.t, o.Do(func() (err error) {
		if link, err = net.InterfaceByName("eth0"); err == nil {
			conn, err = packet.Listen(link, packet.Raw, unix.ETH_P_ARP, nil)
		}
		return err
	}))
	all, wanted := bytes.Repeat([]byte{0xff}, 6), netip.MustParseAddr(addr).AsSlice()
	question := slices.Concat(all, link.HardwareAddr, []byte{8, 6, 0, 1, 8, 0, 6, 4, 0, 1}, link.HardwareAddr,
		wanted[:3], []byte{200}, make([]byte, 6), wanted)
	v := &voices{}
	var wg sync.WaitGroup
	o.t.Cleanup(func() { _ = conn.Close(); wg.Wait() })
	wg.Go(func() {
		for every > 0 && retry.Pause(o.t.Context(), every) == nil {
			_, _ = conn.WriteTo(question, &packet.Addr{HardwareAddr: all})
		}
	})
	wg.Go(func() {
		for frame := make([]byte, 1514); ; {
			if _, _, err := conn.ReadFrom(frame); err != nil {
				return
			}
			n := id.Node(frame[27])
			v.mu.Lock()
			if bytes.Equal(frame[28:32], wanted) && (v.nodes == nil || v.nodes[len(v.nodes)-1] != n) {
				v.nodes, v.since = append(v.nodes, n), time.Now()
			}
			v.mu.Unlock()
		}
	})
	return v
}

// after waits until the latest announcement is from a node other than old, and returns that node and when it began.
func (v *voices) after(t *testing.T, old id.Node) (n id.Node, since time.Time) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Patience)
	defer cancel()
	for retry.Pause(ctx, time.Millisecond) == nil {
		v.mu.Lock()
		if len(v.nodes) > 0 {
			n, since = v.nodes[len(v.nodes)-1], v.since
		}
		v.mu.Unlock()
		if n != 0 && n != old {
			return n, since
		}
	}
	t.Fatalf("no other director than %d", old)
	return 0, since
}

func (v *voices) all() []id.Node {
	v.mu.Lock()
	defer v.mu.Unlock()
	return slices.Clone(v.nodes)
}

// letters are those of the servers on these nodes.
func letters(nodes ...id.Node) (all []string) {
	for _, n := range nodes {
		all = append(all, n.String())
	}
	return all
}
