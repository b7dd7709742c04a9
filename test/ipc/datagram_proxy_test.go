package ipc_test

import (
	"testing"

	"ssi/internal/testkit"
	"ssi/test/harness"
)

// A proxy accepts no datagram that it would discard because the server's node is slow to answer.
func TestDatagramProxyOfSlowNode(t *testing.T) {
	t.Parallel()
	const prelude = `/usr/bin/python3 -Sc 'import os, socket, time
s, name = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM), "/run/datagrams"
`
	c := harness.Start(t, 2)
	c.Must(1, "ssi", "socket", "share", "/run/datagrams")
	c.StartJob(1, "server", prelude+`s.bind(name); print(len(list(iter(lambda: s.recv(9), b"end"))))'`)
	succeeds := func(script string) func() bool {
		return func() bool {
			_, status := c.Try(2, "sh", "-c", script)
			return status == 0
		}
	}
	testkit.Eventually(t, "the proxy exists", succeeds("test -S /run/datagrams"))
	resume := c.StopDaemon(1, "iod")
	// Node 2 tries to replace the proxy during the four seconds for which the fault lasts.
	c.StartJob(2, "client", prelude+`os.unlink(name)
sent = 0
for _ in range(40):
    try: sent += s.sendto(b"x", socket.MSG_DONTWAIT, name)
    except OSError: pass
    time.sleep(0.1)
print(sent)'`)
	sent := c.WaitJob(2, "client")
	resume()
	testkit.Eventually(t, "the proxy is back", succeeds(prelude+`s.sendto(b"end", name)'`))
	c.ExpectEqual("the number of received datagrams", c.WaitJob(1, "server"), sent)
}
