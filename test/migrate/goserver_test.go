package migrate_test

import (
	"fmt"
	"strings"
	"testing"

	"ssi/internal/testkit"
	"ssi/lab"
	"ssi/test/harness"
)

// keepAliveClient sends requests over one connection until /run/stop exists, and counts the answers in /run/count.
const keepAliveClient = `/usr/bin/python3 -c 'import http.client, os, sys, time
c, answers, n = http.client.HTTPConnection(sys.argv[1], 8080), set(), 0
while not os.path.exists("/run/stop"):
    c.request("GET", "/"); answers.add(c.getresponse().read()); n += 1
    with open("/run/count", "a") as f: f.write(".")
    time.sleep(0.02)
print(len(answers))' `

// TestGoServer: a default Go server, which listens with MPTCP, keeps its clients when it migrates, and while the node
// that has its address reboots.
func TestGoServer(t *testing.T) {
	t.Parallel()
	testkit.Program(t, "nft")
	program := goServer(t)
	c := harness.StartOneRoot(t, 3)
	if got := c.RunLogin(1, program, "sh", "-c", "cat >/srv/goserver; chmod +x /srv/goserver"); got.Status != 0 {
		t.Fatalf("%+v", got)
	}
	c.Script(3, "cd /; setsid -f /srv/goserver </dev/null >/dev/null 2>&1")
	visit := fmt.Sprintf(`/usr/bin/python3 -c 'import urllib.request as u
print(u.build_opener(u.ProxyHandler({})).open("http://%s:8080").read().decode())'`, lab.Addr(3))
	c.WaitMatch(1, visit, `^\d+ `)
	pid := strings.Fields(c.Script(1, visit))[0]
	c.StartJob(1, "client", keepAliveClient+lab.Addr(3))
	progress := func() {
		c.Script(1, ": >/run/count")
		c.WaitMatch(1, "cat /run/count", `^\.\.`)
		c.WaitMatch(1, visit, "^"+pid+" ")
	}
	progress()
	for _, node := range []string{"2", "3", "2"} {
		c.Must(1, "migrate", node, pid)
		progress()
	}

	// A client on its new node finds it at the loopback address, and keeps it after a crash and further migrations.
	c.StartJob(2, "client", keepAliveClient+"127.0.0.1")
	for _, change := range []func(){func() {}, func() { c.KillDaemon(2, "rexecd") },
		func() { c.Must(1, "migrate", "1", pid) }, func() { c.Must(1, "migrate", "2", pid) }} {
		change()
		c.Script(2, ": >/run/count")
		c.WaitMatch(2, "cat /run/count", `^\.\.`)
	}
	c.Script(2, ": >/run/stop")
	c.ExpectEqual("the number of local connections", c.WaitJob(2, "client"), "1")

	// A lab's network is up before rexecd starts, and a packet in between would be answered with a reset.
	c.Script(1, "nft 'table inet test { chain out { type filter hook output priority 0; tcp dport 8080 drop; }; }'")
	before := len(c.History(1))
	c.Try(3, "kill", "-INT", "1") // the shutdown may kill this command
	testkit.Eventually(t, "node 3 has left", func() bool { return len(c.History(1)) > before })
	c.WaitSettled(3)
	c.WaitMatch(3, "ss -Htn state established sport = :8080", "8080")
	c.Script(1, "nft delete table inet test")
	progress()
	c.Script(1, ": >/run/stop")
	c.ExpectEqual("the number of connections", c.WaitJob(1, "client"), "1")
}
