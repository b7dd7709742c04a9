package test

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/lab"
)

// bring puts files of testdata into /srv of a lab with one root; those of C are compiled.
func (c *cluster) bring(names ...string) {
	c.t.Helper()
	for _, name := range names {
		text, err := os.ReadFile("testdata/" + name)
		testkit.Must(c.t, err)
		script := "cat >/srv/" + name
		if program, is := strings.CutSuffix(name, ".c"); is {
			script = "gcc -O2 -mavx -pthread -w -xc - -o /srv/" + program
		}
		if got := c.login(1, string(text), "sh", "-c", script); got.status != 0 {
			c.t.Fatalf("%+v", got)
		}
	}
}

// withSockets has a script run sockets.py as for talk, toward node 3. visit is what that says to a client of a node.
func (c *cluster) withSockets() string {
	c.bring("echo.py", "sockets.py")
	for _, n := range []id.Node{1, 3} {
		c.stock(nil, fmt.Sprintf("onnode %d sh -c 'setsid /usr/bin/python3 /srv/echo.py </dev/null >/tmp/echo 2>&1 & "+
			"until [ -s /tmp/echo ]; do sleep 0.01; done; cat /tmp/echo'", n), "^listens\n$")
	}
	return talk + fmt.Sprintf(`mkfifo $D/5 $D/6; cat <$D/5 >$D/6 &
run sh -c "exec /usr/bin/python3 /srv/sockets.py %s 5>$D/5 6<$D/6"
visit() { onnode $1 /usr/bin/python3 -Sc "import _socket as s
for kind in s.SOCK_STREAM, s.SOCK_DGRAM:
    c = s.socket(type=kind); c.connect(('%s', 4711)); c.send(b'hello'); print(c.recv(99).decode())"; }
`, lab.Addr(3), lab.Addr(1))
}

// TestMovedSockets: connections stay up under traffic, and listeners at their address, wherever their process goes.
func TestMovedSockets(t *testing.T) {
	t.Parallel()
	c := startMoving(t, 3)
	sockets, greeted := c.withSockets(), "hello from ::ffff:"+lab.Addr(3)+"\nhello\n"
	c.stock(nil, sockets+"ask; migrate -n 2 $P >/dev/null; ask; visit 3; end", "^ok\nok\n"+greeted+"status 42\n$")
	c.stock(nil, sockets+"ask; for n in 2 3 2 1 3 1 2; do migrate $n $P >/dev/null; ask; visit 3; done; end",
		"^ok\n(ok\n"+greeted+"){7}status 42\n$")
	c.says(1, "/usr/bin/python3 -c 'import socket; socket.create_server((\"\", 4711))'", "^$") // its port is free again
}

// TestMovedWaits: a wait ends on time, however often its process moves meanwhile.
func TestMovedWaits(t *testing.T) {
	t.Parallel()
	c := startMoving(t, 2, "limits.c")
	c.stock(nil, talk+`run /srv/limits 4; (read -r line <&4; echo $line; : >$D/over) &
until [ -e $D/over ]; do for how in "-n 2" 2 1; do sleep 0.2; migrate $how $P >/dev/null; done; done; end`, "^on time\nstatus 0\n$")
}

// TestPrecopy: most memory of a large process goes while that runs and changes it.
func TestPrecopy(t *testing.T) {
	t.Parallel()
	c := startMoving(t, 3, "churn.c")
	c.stock([]string{"setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"}, talk+`run /srv/churn 64; ask
for n in 2 3 2 3 1 3; do migrate --json $n $P | grep -c '"bytes_ahead": *[0-9]\{8\}'; ask; done; end`,
		`^ok \d+\n(1\nok \d+\n){4}0\nok \d+\n1\nok \d+\nstatus 0\n$`)
}
