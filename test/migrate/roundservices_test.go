package migrate_test

import (
	"testing"

	"ssi/internal/api"
	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/lab"
	"ssi/test/harness"
)

// TestRollingRebootWithServices is TestRollingReboot where systemd runs. The jobs come from a login by ssh, and the
// init that adopts them on other nodes is not PID 1.
func TestRollingRebootWithServices(t *testing.T) {
	t.Parallel()
	c := harness.StartServices(t, 3, vmtest.Services+",make,python3,tmux,xz-utils", func(root string) {
		testkit.WriteFile(t, root+"/srv/jobs", roundJobs+"\nnohup sleep 98765 >/dev/null 2>&1 &", 0o644)
	}, func(o *lab.Options) { o.CFS = true })
	c.WaitSystemd(3)
	const ssh = "ssh -o StrictHostKeyChecking=no -i /srv/key nobody@node2"
	c.Script(1, `usermod -s /bin/sh -d /srv/w nobody; install -d -o nobody /srv/w /srv/w/.ssh
ssh-keygen -q -t ed25519 -N "" -f /srv/key; cp /srv/key.pub /srv/w/.ssh/authorized_keys
`+ssh+" -n sh -e /srv/jobs")
	c.WaitMatch(2, "cd /srv/w; echo pool.ready*; pgrep -c -r T -u 65534", `^pool.ready\n1\n$`)
	c.WaitMatch(2, roundProcesses+" | awk '{ print $4 }' | sort | xargs", "^"+roundNames+"\n$")
	const processes = roundProcesses + "; localview pgrep -xf 'sleep 98765'"
	before := c.Script(2, processes)

	// A login is an obstacle only while it runs a program.
	c.Script(1, "mkfifo /run/keys; setsid -f "+ssh+" -tt <>/run/keys >/dev/null 2>&1; echo sleep 98766 >/run/keys")
	c.WaitProcesses(2, "sleep 98766", 1)
	c.ExpectStatus(nil, "ssi drain -n 2 | grep -v 'could move'; pkill -xf 'sleep 98766'", 0,
		`^Job \d+ \("sh", 2 processes\) depends on node 2: it uses the terminal of a login.*\n$`, "would be lost")
	c.WaitProcesses(2, "sleep 98766", 0)
	c.Expect(nil, "ssi drain 2", `^(Job .* has moved .*\n)+The login of user 65534 .*\nNode 2 is drained.\n$`)
	c.Script(1, "pkill -x ssh")
	for _, n := range harness.FirstNodes(3) { // their successors must recognize the adopted processes
		c.KillDaemon(n, "rexecd")
	}
	c.StartJob(3, "round", "ssi reboot --rolling")
	for n := range 3 {
		waitRebooted(c, n+1)
	}
	c.WaitMatch(1, "clreg get "+api.KeyRound, "Nodes 1-3 have rebooted")
	c.Expect(nil, "ssi undrain 2", `^(Job .* has moved .*\n)+Node 2 takes work again.\n$`)
	c.ExpectEqual("the processes", c.Script(2, "localview "+processes), before)
	c.Script(3, "touch /srv/w/go")
	c.WaitMatch(1, roundOutput, "^"+roundResults+"\n$")
}
