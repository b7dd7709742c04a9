package services_test

import (
	"fmt"
	"io"
	"net"
	"os"
	"regexp"
	"slices"
	"sync"
	"testing"
	"time"

	"ssi/internal/id"
	"ssi/internal/testkit"
)

// keepalived is a script that starts keepalived on a node with default timing, for the server on node 1.
const keepalived = `#!/bin/sh -e
link=$(ip -o address show scope global to 10.55.0.0/24 | awk '{print $2; exit}')
cat >/run/keepalived.conf <<END
global_defs {
	lvs_sync_daemon $link inst one
}
vrrp_instance one {
	interface $link
	virtual_router_id 1
	priority 10$1
	virtual_ipaddress {
		10.55.0.60
	}
}
virtual_server 10.55.0.60 7000 {
	lb_algo wlc
	lb_kind DR
	protocol TCP
	real_server 10.55.0.1 7000 {
	}
}
END
exec keepalived -f /run/keepalived.conf </dev/null >/dev/null 2>&1
`

// TestListenTimes measures how soon IPVS serves a new listener.
func TestListenTimes(t *testing.T) {
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: a measurement; SSI_BENCH=1 runs it")
	}
	o := newVirtualSite(t).client
	t.Logf("listen() until a connection is served, 21 times: %v", o.listens(o.reach("tcp", 7000, "1")["1"], 7000, 21))
}

// TestLVSTimes measures what direct routing costs, and the gap of a connection whose director loses its power,
// compared with keepalived on the same machines.
func TestLVSTimes(t *testing.T) {
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: a measurement; SSI_BENCH=1 runs it")
	}
	s := newVirtualSite(t, "keepalived")
	o := s.client
	director, _ := s.heard.after(t, 0)
	backup := 5 - director
	conn := o.reach("tcp", 7000, "1")["1"]

	straight, _ := o.dial("tcp", "10.55.0.1", 7000)
	for _, way := range []string{"down", "up"} {
		var through, past []time.Duration
		for range 9 {
			through, past = append(through, carry(t, conn, way)), append(past, carry(t, straight, way))
		}
		slices.Sort(through)
		slices.Sort(past)
		t.Logf("32 MB %s, the median of 9: %v by the director, %v past it: %.3f of the throughput", way, through[4], past[4],
			float64(past[4])/float64(through[4]))
	}

	s.gap("ssi", conn, s.heard, director)
	log := s.Must(s.First, fmt.Sprintf("ssi onnode %d dmesg | grep -e to=KCLEANUP -e 'directs 10'", backup))
	stamps := regexp.MustCompile(`\[ *([\d.]+)\]`).FindAllStringSubmatch(log, -1)
	if len(stamps) < 2 {
		t.Fatal(log)
	}
	dead, _ := time.ParseDuration(stamps[len(stamps)-2][1] + "s")
	directs, _ := time.ParseDuration(stamps[len(stamps)-1][1] + "s")
	t.Logf("ssi: from hearing of the death to the announcement: %v", directs-dead)

	s.nodes[director].Start()
	s.WaitState(s.First, int(director), "UP")
	s.WaitNFSRoot(int(director))
	s.cvip(`directors = ["first"]`) // the others leave IPVS to keepalived
	s.WaitOutput(s.First, "ssi onnode 2 cat /proc/net/ip_vs | grep -q TCP || ssi onnode 3 cat /proc/net/ip_vs | grep -q TCP || echo free", "free")
	s.Must(s.First, "ip address add 10.55.0.60/32 dev lo && apt-get install -qy --no-install-recommends keepalived >/dev/null 2>&1")
	heard := o.listen("10.55.0.60", 0)
	s.Must(s.First, "ssi onnode 3 /srv/keepalived 3")
	heard.after(t, 0)
	s.Must(s.First, "ssi onnode 2 /srv/keepalived 2")
	s.WaitOutput(s.First, "ssi onnode 2 cat /proc/net/ip_vs", "0A37003C")
	o.vip = "10.55.0.60"
	s.gap("keepalived", o.reach("tcp", 7000, "1")["1"], heard, 3)
}

// listens returns sorted samples of the time from a listen command until the server answers on that port. The client
// tries every 5 ms without waiting for earlier attempts, because a director refuses a few and then drops the rest.
func (o *outsider) listens(conn net.Conn, port, times int) (took []time.Duration) {
	for range times {
		began := time.Now()
		_, err := order(conn, "l", testkit.Patience)
		testkit.Must(o.t, err)
		var tries sync.WaitGroup
		served := make(chan time.Duration, 1)
		for len(served) == 0 && time.Since(began) < testkit.Patience {
			tries.Go(func() {
				if second, _ := o.dial("tcp", o.vip, port+1); second != nil {
					select {
					case served <- time.Since(began):
					default:
					}
					_, _ = second.(*net.TCPConn).SetLinger(0), second.Close() // the director forgets it soon
				}
			})
			<-time.After(5 * time.Millisecond)
		}
		tries.Wait()
		took = append(took, testkit.Receive(o.t, "an answer", served).Round(100*time.Microsecond))
		_, err = order(conn, "c", testkit.Patience)
		testkit.Must(o.t, err)
		<-time.After(time.Second) // the listener is out of the table
	}
	slices.Sort(took)
	return took
}

// carry returns the time to upload 32 MB to a server (way is "up") or to download it.
func carry(t *testing.T, conn net.Conn, way string) time.Duration {
	t.Helper()
	began, megabyte := time.Now(), make([]byte, 1<<20)
	for range 32 {
		var err error
		if way == "up" {
			_, err = order(conn, string(megabyte)+"?", testkit.Patience)
		} else if _, err = order(conn, "d", testkit.Patience); err == nil {
			_, err = io.ReadFull(conn, megabyte)
		}
		testkit.Must(t, err)
	}
	return time.Since(began).Round(time.Millisecond)
}

// gap cuts a director's power. The client sends only after the next director announces itself, to avoid TCP backoff.
func (s *virtualSite) gap(who string, conn net.Conn, heard *voices, director id.Node) {
	s.synced(5-director, conn)
	cut := time.Now()
	s.nodes[director].Cut()
	_, announced := heard.after(s.T, director)
	_, err := order(conn, "?", testkit.Patience)
	testkit.Must(s.T, err)
	s.T.Logf("%s: power cut to the announcement: %v; from there to an answer on the old connection: %v", who,
		announced.Sub(cut).Round(time.Millisecond), time.Since(announced).Round(time.Millisecond))
}
