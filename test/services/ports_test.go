package services_test

import (
	"fmt"
	"os"
	"testing"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/lab"
	"ssi/test/harness"
)

// startPorts makes a lab of three nodes whose director is node 1.
func startPorts(t *testing.T) *harness.Cluster {
	t.Helper()
	c := harness.Start(t, 3, harness.WithProfile("lan"), func(o *lab.Options) { o.Root = "/" })
	c.SetCVIP(1, `address = ["`+labVIP+`"]`+"\n"+`directors = ["1"]`)
	accepts(c, 1, true)
	return c
}

// background starts a program on a node; /tmp/NAME.pid has its PID there.
func background(c *harness.Cluster, n id.Node, name string, args ...string) {
	c.T.Helper()
	const script = `setsid "$@" </dev/null >/dev/null 2>&1 & echo $! >/tmp/$0.pid`
	if got := c.RunLogin(n, "", append([]string{"sh", "-c", script, name}, args...)...); got.Status != 0 {
		c.T.Fatalf("%+v", got)
	}
}

// served waits until these nodes, and no others, serve a port.
func served(c *harness.Cluster, port, nodes string) {
	c.T.Helper()
	c.WaitMatch(1, fmt.Sprintf(`echo $(ssi port ls %s | awk 'NF == 9 && /^[0-9]/ {print $2}')`, port), "^"+nodes+"\n$")
}

// TestPorts: a listener on a registered port of any node becomes a backend of the virtual address.
func TestPorts(t *testing.T) {
	t.Parallel()
	c := startPorts(t)
	c.Must(1, "sh", "-c", "ln -s $(which redis-check-rdb) /srv/redis-server")
	redis := func(n id.Node, bind string) { // its memory limit identifies its node
		background(c, n, "redis", "/srv/redis-server", "--save", "", "--protected-mode", "no", "--dir", "/srv", "--bind", bind, "--maxmemory", n.String())
	}
	const answering = `echo $(for i in $(seq 12); do timeout 5 redis-cli -h ` + labVIP + ` config get maxmemory 2>&1 | tail -1; done | sort -u)`
	const events = "ls -l /proc/[0-9]*/fd 2>/dev/null | grep -c perf_event"

	redis(1, "*") // the director itself, and before the port is registered
	redis(3, "127.0.0.1")
	c.WaitMatch(1, "redis-cli ping; onnode 3 redis-cli ping", "^PONG\nPONG\n$")
	c.Expect(nil, "ssi port add 6379 --check && setport_weight --start-port=53", "^$")
	redis(2, "*")
	served(c, "6379", "1 2")
	c.WaitMatch(3, answering, "^1 2\n$")
	c.WaitMatch(2, "ssi port ls 6379", `(?m)^6379/tcp +1 +\* +\d+ +0 +[1-9].*\n6379/tcp +2 +\* +\d+ +0 +[1-9]`)
	c.WaitMatch(2, "ssi port ls 6379", `\* +10 `) // the weight of the least loaded node
	c.WaitMatch(1, events, "^[1-9]")
	c.Expect(nil, "ssi port add 6379 --node 1 --weight 0", "^$")
	c.WaitMatch(3, answering, "^2\n$")

	// After the migration the port still belongs to node 2, and passes the health check.
	c.Expect(nil, "migrate 3 $(onnode 2 cat /tmp/redis.pid)", "has moved")
	c.WaitMatch(1, answering, "^2\n$")
	served(c, "6379", "1 2")
	c.Expect(nil, "ssi port rm --node 1 6379; kill $(onnode 2 cat /tmp/redis.pid)", "^$")
	served(c, "6379", "1")
	c.WaitMatch(3, answering, "^1\n$")

	const udp = `import socket; s = socket.socket(type=socket.SOCK_DGRAM); `
	background(c, 2, "udp", "/usr/bin/python3", "-c", udp+"s.bind(('', 53))\nwhile True: s.sendto(*s.recvfrom(9))")
	c.WaitMatch(3, `/usr/bin/python3 -c "`+udp+`s.settimeout(1); s.connect(('`+labVIP+`', 53)); s.send(b'echo'); print(s.recv(9))"`, "^b'echo'\n$")
	c.Expect(nil, "kill $(onnode 2 cat /tmp/udp.pid)", "^$")
	served(c, "53/udp", "")

	// Bad input changes nothing.
	nobody := []string{"setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"}
	c.ExpectStatus(nobody, "ssi port ls 53; ssi port rm 53", 1, "53/tcp +all", "only root")
	c.ExpectStatus(nil, "ssi port rm 54", 1, "^$", "no such port is registered")

	if !testing.Short() {
		manyPorts(c)
		c.WaitMatch(3, answering, "^1\n$")
	}
	c.Expect(nil, "ssi port add 1-65535", "^$")
	served(c, "1985", "1 2 3")
	testkit.Must(t, c.Crash(c.Context(), 2))
	served(c, "1985", "1 3")
	c.WaitMatch(3, answering, "^1\n$")

	c.Expect(nil, "ssi port rm 1-65535 1-65535/udp && ssi port", "^No such port")
	c.WaitMatch(1, events, "^0\n$")
}

// TestServicePorts: a service with a placement automatically serves the virtual address, wherever it runs.
func TestServicePorts(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	const listens = "[Service]\nExecStart=/srv/answer %d w\nType=forking\n[Install]\nWantedBy=multi-user.target\n"
	c := harness.StartServices(t, 2, vmtest.Services, func(root string) {
		harness.Compile(t, root+"/srv/answer", "testdata/answer.c")
		for name, text := range map[string]string{
			"web.service": "[X-SSI]\nPlace=any\n" + fmt.Sprintf(listens, 7000), "other.service": fmt.Sprintf(listens, 7001),
			"dns.service": "[X-SSI]\nPlace=2\n[Service]\nExecStart=/bin/sleep 98757\n", "dns.socket": "[Socket]\nListenStream=7053\nListenDatagram=7053\n",
		} {
			testkit.WriteFile(t, root+"/etc/systemd/system/"+name, text, 0o644)
		}
	})
	c.WaitSystemd(2)
	c.WaitMatch(1, "systemctl start web other dns.socket && ssi service move web 1", "web runs on node 1")
	c.Expect(nil, "ssi port", "^No such port")
	c.Must(1, "sh", "-c", `printf '[cvip]\naddress = ["`+labVIP+`"]\ndirectors = ["1"]\n' >>/etc/ssi/ssi.toml; pkill -9 -xf 'ssi node'`)
	const registered = `ssi port | awk 'NF == 5 && /^[0-9]/ {print $1, $2, $5}' | sort | xargs`
	c.WaitMatch(1, registered, "^7000/tcp 1 web 7053/tcp 2 dns 7053/udp 2 dns\n$")
	c.ExpectStatus(nil, "ssi service move web 2", 0, `^web runs on node 2.\n$`,
		`^((Still running|Waiting for|Starting on) .*\n)*$`)
	served(c, "7000", "2")
	c.WaitMatch(2, "bash -c 'exec 3<>/dev/tcp/"+labVIP+"/7000; printf ? >&3; timeout 5 head -c1 <&3'", "^w$")
	c.Expect(nil, "ssi port add 7000 --weight 0; systemctl stop dns.socket", "^$")
	c.WaitMatch(1, registered, "^7000/tcp all -\n$")
}

// manyPorts registers thousands of ports, and has a program on node 2 listen on them.
func manyPorts(c *harness.Cluster) {
	c.T.Helper()
	c.ExpectStatus(nil, "ssi port add $(seq 10001 2 29999)", 1, "^$", "the limit is 10000\n$")
	c.Expect(nil, "ssi port ls | grep -c all; ssi port add $(seq 10001 2 19999) && ssi port ls | grep -c all", "^3\n5003\n$")
	background(c, 2, "all", "/usr/bin/python3", "-c", `import resource, signal, socket
resource.setrlimit(resource.RLIMIT_NOFILE, (12000, 12000)); all = [socket.create_server(("", p)) for p in range(10000, 20000)]; signal.pause()`)
	c.WaitMatch(1, "cluster -v", "more than 4096 registered ports")
	served(c, "10001", "2")
}

// TestPortTimes measures the time from listen() to the first connection that it gets through the virtual address.
func TestPortTimes(t *testing.T) {
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: a measurement; SSI_BENCH=1 runs it")
	}
	c := startPorts(t)
	c.Expect(nil, "ssi port add 7000-7099", "^$")
	got := c.RunLogin(2, "", "/usr/bin/python3", "-c", `import socket, time
took = []
for port in range(7000, 7100):
    time.sleep(0.25); began = time.monotonic()
    with socket.create_server(("", port)) as l:
        while True:
            with socket.socket() as s:
                if s.connect_ex(("`+labVIP+`", port)) == 0: l.accept()[0].close(); break
            time.sleep(0.0002)
        took.append(1000 * (time.monotonic() - began))
took.sort(); print("median %.1f ms, 90%% %.1f ms, longest %.1f ms" % (took[50], took[89], took[99]))`)
	if got.Status != 0 {
		t.Fatalf("%+v", got)
	}
	t.Logf("listen() on node 2 until a connection through node 1, 100 times: %s", got.Stdout)
}
