package ipc_test

import (
	"context"
	"strings"
	"testing"

	"ssi/internal/testkit"
	"ssi/test/harness"
)

// unixCases runs the named cases of unixsockets.py, or all if none is named. Each case has its own time limit.
func unixCases(c *harness.Cluster, dir, nodes string, cases ...string) {
	c.T.Helper()
	ctx, cancel := context.WithTimeout(c.T.Context(), 5*testkit.Patience)
	defer cancel()
	script := "/usr/bin/python3 -BS /srv/unixsockets.py " + dir + " " + nodes + " " + strings.Join(cases, " ")
	if out, status, err := c.Exec(ctx, 1, "sh", "-ec", script); err != nil || status != 0 {
		c.T.Fatalf("%s: status %d, %v\n%s", script, status, err, out)
	}
}

// TestUnixSockets: named sockets and FIFOs on CFS work across nodes, despite migrations and failures.
func TestUnixSockets(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.StartCFS(t, 3, harness.LocalTmp)
	c.Install("unixsockets.py")
	c.Subtest("the kernel alone", func(c *harness.Cluster) { unixCases(c, "/tmp/plain", "1 1 1") })
	c.Subtest("three nodes", func(c *harness.Cluster) {
		unixCases(c, "/srv/apart", "1 2 3")
		c.WaitLog(2, "/srv/apart/descriptors_that_stay", "cannot pass the descriptor to another node: /memfd:m")
		c.WaitLog(2, "fifo_readers_on_two_nodes", "another node reads it")
	})
	c.Subtest("shell", fifoShell)
	c.Subtest("the role stands still", unixRoleStill)
	c.Subtest("a node dies", unixNodeDies)
}

func fifoShell(c *harness.Cluster) {
	c.Expect(nil, `cd /srv; mkfifo f; onnode -n 2 sh -c 'echo one >f' & cat f; wait
onnode -n 3 sh -c 'while read n; do echo "<$n>"; done <f' & onnode -n 2 sh -c 'seq 2 >f'; wait
onnode -n 3 sh -c 'yes >f; echo $? >status' & head -1 f; wait; cat status
exec 3<>f; for n in 2 3; do onnode -n $n sh -c 'hostname >f' 3>&-; read line <&3; echo $line; done; exec 3>&-
mkfifo g /tmp/g; for next in /srv/g /tmp/g; do sh -c 'for f; do read x <$f; : >read; done' - /srv/f $next & echo >f
until [ -e read ] && grep -q partner /proc/$!/wchan; do sleep 0.01; done
onnode -n 2 dd if=/dev/null of=f oflag=nonblock 2>&1 | grep -o 'No such device'; echo >$next; wait; rm read; done
head -c 20M /dev/urandom >big; onnode -n 2 sh -c 'cat big >f' & onnode -n 3 cmp f big; wait; rm big
setpriv --reuid=65534 sh -c 'ls /.cfs:ipc:01; true' 2>&1; touch /.cfs:ipc:01 2>&1 || true`,
		"^one\n<1>\n<2>\ny\n141\nnode2\nnode3\n(No such device\n){2}.*No such file or directory\n.*Operation not permitted\n$")
}

// unixRoleStill: a process that waits for a stopped iod can be killed, and other processes do not block.
func unixRoleStill(c *harness.Cluster) {
	c.Expect(nil, `cd /srv; mkfifo still; iod=$(localview pgrep -P 1 -xf 'ssi iod'); kill -STOP $iod
localview sh -c 'cat still & until grep -q "request_wait\|fuse" /proc/$!/wchan; do sleep 0.01; done
stat -c %F still; kill -9 $!; wait $! 2>/dev/null; echo $?'; localview kill -CONT $iod`, "^fifo\n137\n$")
}

func unixNodeDies(c *harness.Cluster) {
	const python = pythonByLine + `import os, select; from socket import *; os.chdir("/srv"); s = socket(AF_UNIX)
`
	c.Script(1, "mkfifo /srv/from /srv/to")
	c.StartJob(3, "victim", python+`s.bind("dies"); s.listen(); print("listens"); peer = s.accept()
ends = open("from", "w"), open("to"); print("has all"); peer[0].recv(1)'`)
	c.WaitOutput(3, "cat /run/victim", "listens")
	c.StartJob(2, "survivor", python+`s.connect("dies"); r, w = open("from"), open("to", "w")
print(s.recv(1), repr(r.read())); p = select.poll(); p.register(w, 0); print(p.poll()[0][1] == select.POLLERR)
print(socket(AF_UNIX).connect_ex("dies"))'`)
	c.WaitOutput(3, "cat /run/victim", "has all")
	c.WaitOutput(2, "cluster -v", "sockets and fifos relayed")
	c.StartJob(3, "mover", python+`s.bind("follows"); s.listen(); print("listens", os.getpid())
while True: s.accept()[0].send(b"lives")'`)
	c.WaitOutput(3, "cat /run/mover", "listens")
	c.Script(3, "migrate 2 $(cut -d' ' -f2 /run/mover)")
	testkit.Must(c.T, c.Crash(c.Context(), 3))
	if got, want := c.WaitJob(2, "survivor"), "b'' ''\nTrue\n111"; got != want {
		c.T.Errorf("the peer of a dead node says %q, want %q", got, want)
	}
	for _, n := range []string{"1", "2"} {
		c.Expect(nil, "onnode "+n+" "+python+`s.connect("follows"); print(s.recv(9))'`, "^b'lives'\n$")
	}
	c.Expect(nil, `cd /srv; onnode -n 2 sh -c 'echo anew >to' & cat to; wait`, "^anew\n$")
}
