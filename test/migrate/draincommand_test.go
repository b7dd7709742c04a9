package migrate_test

import (
	"testing"

	"ssi/internal/api"
	"ssi/test/harness"
)

// TestInterruptKeepsClientWithServer: a drain or undrain that is interrupted after a server has moved still moves its
// client. A large job moves between the two.
func TestInterruptKeepsClientWithServer(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 2)
	c.WaitOutput(2, "findmnt -no FSTYPE /", api.KindCFS)
	for _, job := range [][2]string{{"server", `socket.create_server(("127.0.0.1", 8000))`},
		{"large", `b"x" * (200 << 20)`}, {"client", "0"}} {
		c.Script(2, `cd /srv; setsid -f /usr/bin/python3 -uc 'import os, signal, socket; kept = `+job[1]+`
print(os.getpid()); signal.pause()' </dev/null >`+job[0]+" 2>&1")
		c.WaitMatch(2, "cat /srv/"+job[0], `^\d+\n$`)
	}
	// It sends two signals, like timeout(1), and closes the output, like the Ctrl-C of a pipeline.
	const interrupt = `cd /srv; /usr/bin/python3 -c 'import signal, subprocess as sp, sys
p = sp.Popen(["ssi", sys.argv[1], "2"], stdout=sp.PIPE, stderr=sp.PIPE, text=True)
p.stdout.readline(); p.stdout.close(); p.send_signal(signal.SIGINT)
print(p.stderr.readline(), end=""); p.send_signal(signal.SIGINT)
print(p.stderr.read(), p.wait(), sep="")' `
	const where = "; where_pid $(cat server); where_pid $(cat client)"
	const said = "^Stopping.*\n.*the command was interrupted\n1\n"
	c.Expect(nil, interrupt+"drain"+where, said+"1\n1\n$")
	c.Expect(nil, interrupt+"undrain"+where, said+"2\n2\n$")
}
