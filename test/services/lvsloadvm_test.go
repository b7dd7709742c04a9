package services_test

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/internal/vmtest"
)

// hammer starts an external client. stop interrupts it, and returns its output and whether it had already exited.
func (o *outsider) hammer(args ...string) (stop func() (said string, ended bool)) {
	o.t.Helper()
	var out bytes.Buffer
	cmd := exec.CommandContext(o.t.Context(), args[0], args[1:]...)
	cmd.Stdout, cmd.Stderr = &out, &out
	testkit.Must(o.t, o.Do(cmd.Start))
	done := make(chan struct{})
	go func() { _ = cmd.Wait(); close(done) }()
	o.t.Cleanup(func() { <-done; o.t.Log(&out) })
	return func() (_ string, ended bool) {
		select {
		case <-done:
			ended = true
		default:
		}
		_ = cmd.Process.Signal(os.Interrupt)
		<-done
		return out.String(), ended
	}
}

// TestMachinesLVSLoad: wrk and redis-benchmark get no error while their servers move and the director loses its power.
// When a server is killed, the other one has all clients.
func TestMachinesLVSLoad(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	if _, err := exec.LookPath("wrk"); err != nil {
		t.Skip("skipped: needs the package wrk")
	}
	const some = 200 // requests; the director syncs a connection every 50 packets
	s := newVirtualSite(t, "nginx-light", "redis-server", "redis-tools")
	o := s.client
	director, _ := s.heard.after(t, 0)
	backup := 5 - director
	servers := []id.Node{1, backup}
	s.Must(s.First, "for p in /var/cache/apt/archives/*.deb; do dpkg -x $p /srv/opt; done; cp -rn /srv/opt/usr/lib/x86_64-linux-gnu /usr/lib; ssi port add 80 6379")
	s.Must(s.First, `echo 'master_process off; events {} http { access_log off; keepalive_requests 1000000000; keepalive_timeout 600; `+
		`server { listen 80; stub_status; } } pid /run/nginx.pid;' >/srv/conf; mkdir -p /var/lib/nginx; cp /srv/opt/usr/bin/redis-check-rdb /srv/redis-server`)
	pids, addrs := map[id.Node][]string{}, map[id.Node]string{}
	for _, n := range servers {
		out := s.Must(s.First, fmt.Sprintf(`ssi onnode %d sh -c 'cd /; /srv/opt/usr/sbin/nginx -c /srv/conf -e /dev/null; /srv/redis-server --daemonize yes `+
			`--save "" --protected-mode no --pidfile /run/redis.pid; until [ -s /run/redis.pid -a -s /run/nginx.pid ]; do sleep 0.1; done; echo pids=$(cat /run/nginx.pid),$(cat /run/redis.pid)'`, n))
		pids[n] = regexp.MustCompile(`pids=(\d+),(\d+)`).FindStringSubmatch(out)[1:]
		addrs[n] = regexp.MustCompile(`(10\.55\.0\.\d+)/24`).FindStringSubmatch(s.Must(s.First, fmt.Sprintf("ssi onnode %d ip -o address", n)))[1]
	}
	s.WaitOutput(s.First, `echo servers=$(ssi port ls 80 6379 | grep -c '[*]')`, "servers=4")
	// served returns the request counts of a node's web server and database. The first request of a connection is not
	// counted, which excludes these queries.
	served := func(n id.Node) (counts [2]int) {
		for i, ask := range []string{"curl -sm 60 --noproxy '*' http://$0/ | awk 'NR == 3 { print $3 - $1 }'", "timeout 60 redis-cli -h $0 get counter:__rand_int__"} {
			var out []byte
			testkit.Must(t, o.Do(func() (err error) {
				out, err = exec.CommandContext(t.Context(), "sh", "-c", ask, addrs[n]).Output()
				return err
			}))
			counts[i], _ = strconv.Atoi(strings.TrimSpace(string(out))) // 0 on error
		}
		return counts
	}
	// busy waits until each server has handled more requests.
	busy := func(when string) {
		t.Helper()
		for _, n := range servers {
			before := served(n)
			testkit.Eventually(t, fmt.Sprintf("the servers of node %d work %s", n, when), func() bool {
				now := served(n)
				return now[0] > before[0]+some && now[1] > before[1]+some
			})
			t.Logf("%s: node %d: from %v to %v", when, n, before, served(n))
		}
	}
	wrk := []string{"wrk", "-t1", "-c4", "-d1h", "--timeout", "90s", "http://" + machinesVIP + "/"}
	web, database := o.hammer(wrk...), o.hammer("redis-benchmark", "-h", machinesVIP, "-c", "4", "-n", "2000000000", "-t", "incr", "--csv")
	busy("at first")
	for i, n := range servers {
		s.Must(s.First, fmt.Sprintf("ssi migrate %d %s", servers[1-i], strings.Join(pids[n], " ")))
		busy(fmt.Sprint("after those of node ", n, " have moved"))
	}
	testkit.Eventually(t, "the backup knows all connections", func() bool {
		out, _ := s.First.Run(fmt.Sprintf(`echo known=$(ssi onnode %d grep -cE ' (0050|18EB) ESTABLISHED' /proc/net/ip_vs_conn)`, backup))
		return strings.Contains(out, "known=8")
	})
	s.nodes[director].Cut()
	s.heard.after(t, director)
	busy("after the director")
	for _, stop := range []func() (string, bool){web, database} {
		said, ended := stop()
		if ended || regexp.MustCompile(`(?i)error|non-2xx`).MatchString(said) {
			t.Error("a client has failed:", said)
		}
	}

	s.Must(s.First, "ssi kill -9 "+strings.Join(pids[backup], " "))
	s.WaitOutput(s.First, `echo servers=$(ssi port ls 80 6379 | grep -c '[*]')`, "servers=2")
	web, before := o.hammer(wrk...), served(1)
	testkit.Eventually(t, "the other server works", func() bool { return served(1)[0] > before[0]+some })
	if said, _ := web(); strings.Contains(said, "errors") {
		t.Error(said)
	}
}
