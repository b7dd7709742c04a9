package cfsd

import (
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"ssi/cluster/pki"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/testkit"
)

// newDaemon is the role of a node with a certificate of a CA, which serves nothing.
func newDaemon(t *testing.T, ca *pki.CAKey, n id.Node, role pki.Role) *daemon {
	t.Helper()
	key, err := pki.NewKey()
	testkit.Must(t, err)
	m, err := ca.IssueMaterial(n, role, key, time.Now())
	testkit.Must(t, err)
	d := &daemon{stateDir: t.TempDir(), plan: Plan{Self: n}}
	testkit.Must(t, m.Save(d.stateDir))
	d.shelf, err = keeper.NewShelf()
	testkit.Must(t, err)
	return d
}

// Only a node of the cluster that is alive gets as far as to name a file system.
func TestRefusals(t *testing.T) {
	ca, err := pki.NewCA("test", time.Now())
	testkit.Must(t, err)
	other, err := pki.NewCA("other", time.Now())
	testkit.Must(t, err)
	server := newDaemon(t, ca, 1, pki.RoleNode)
	server.plan.Nodes = []Node{{Node: 1, Alive: true}, {Node: 2, Alive: true}, {Node: 3},
		{Node: 4, Alive: true, Revoked: time.Now().Add(time.Hour)}}
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	testkit.Must(t, err)
	defer l.Close()
	for _, c := range []struct {
		client      *daemon
		wants       id.Node
		hears, logs string
	}{
		{newDaemon(t, ca, 2, pki.RoleNode), 1, `does not serve "cfs-root"`, "does not serve"},
		{newDaemon(t, ca, 3, pki.RoleNode), 1, "node 3 is not a cluster member", "node 3 is not a cluster member"},
		{newDaemon(t, ca, 9, pki.RoleNode), 1, "node 9 is not a cluster member", "node 9 is not a cluster member"},
		{newDaemon(t, ca, 1, pki.RoleNode), 1, "node 1 is not a cluster member", "node 1 is not a cluster member"},
		{newDaemon(t, ca, 4, pki.RoleNode), 1, "", "revoked"},
		{newDaemon(t, ca, 2, pki.RoleWitness), 1, "", "witness"},
		{newDaemon(t, ca, 2, pki.RoleNode), 5, "node 1 answers at", ""},
		{newDaemon(t, other, 2, pki.RoleNode), 1, "another cluster", ""},
	} {
		greeted := make(chan error, 1)
		go func() {
			raw, err := l.AcceptTCP()
			if err == nil {
				conn := server.track(raw)
				err = server.greet(conn)
				_ = conn.Close()
			}
			greeted <- err
		}()
		_, heard := c.client.dialAt(t.Context(), Mount{Node: c.wants, Dir: "/"}, l.Addr().String())
		logged := testkit.Receive(t, "the server", greeted)
		if heard == nil || logged == nil || !strings.Contains(heard.Error(), c.hears) || !strings.Contains(logged.Error(), c.logs) {
			t.Errorf("the client hears %q, want %q; the server says %q, want %q", heard, c.hears, logged, c.logs)
		}
	}
	fenced := newDaemon(t, ca, 2, pki.RoleNode)
	fenced.plan.Fenced, fenced.plan.Nodes = true, []Node{{Node: 1, Alive: true, Addrs: []string{l.Addr().String()}}}
	if _, err := fenced.dial(t.Context(), Mount{Node: 1, Dir: "/"}); err == nil || !strings.Contains(err.Error(), "no contact") {
		t.Errorf("a node that is fenced: %v", err)
	}
}

// A client that leaves is in no plan, and still has to reach its server. One whose server does not answer goes to the
// next as soon as the plan names that.
func TestReach(t *testing.T) {
	ca, err := pki.NewCA("test", time.Now())
	testkit.Must(t, err)
	server, client := newDaemon(t, ca, 1, pki.RoleNode), newDaemon(t, ca, 2, pki.RoleNode)
	var listeners [2]*net.TCPListener
	for i := range listeners {
		listeners[i], err = net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
		testkit.Must(t, err)
		defer listeners[i].Close()
	}
	server.plan.Nodes = []Node{{Node: 1, Alive: true, Addrs: []string{listeners[0].Addr().String()}}, {Node: 2, Alive: true},
		{Node: 3, Alive: true, Addrs: []string{listeners[1].Addr().String()}}}
	client.plan.Nodes, client.renewed = server.plan.Nodes, make(chan struct{})
	for _, planned := range [][]Mount{nil, {{Node: 3, Dir: "/"}}} {
		client.plan.Mounts = planned
		var wg sync.WaitGroup
		wg.Go(func() {
			if planned != nil {
				silent, err := listeners[1].Accept()
				if err != nil {
					return
				}
				defer silent.Close()
				client.mu.Lock()
				client.plan.Mounts = []Mount{{Node: 1, Dir: "/"}}
				close(client.renewed)
				client.renewed = make(chan struct{})
				client.mu.Unlock()
			}
			if raw, err := listeners[0].AcceptTCP(); err == nil {
				conn := server.track(raw)
				_, _ = server.greet(conn), conn.Close()
			}
		})
		if _, err := client.reach(t.Context(), &Mount{Node: 1, Dir: "/"}); err == nil || !strings.Contains(err.Error(), "node 1 does not serve") {
			t.Fatalf("with the plan %v: %v", planned, err)
		}
		wg.Wait()
	}
}
