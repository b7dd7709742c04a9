package migrate_test

import (
	"testing"

	"ssi/lab"
	"ssi/test/harness"
)

// TestMovedBulkWithFirewall: bulk traffic of migrated connections survives a new rexecd on either node. A stateful
// firewall on the owner sees every byte from the moment it is loaded, and finds no packet invalid.
func TestMovedBulkWithFirewall(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 3, "echo.py", "bulk.py")
	c.NeedProgram("nft")
	c.Expect(nil, `for n in 1 3; do onnode $n ip addr add fd00::$n/64 dev eth0 nodad; done
onnode 3 sh -c 'setsid /usr/bin/python3 /srv/echo.py </dev/null >/tmp/echo 2>&1 & until [ -s /tmp/echo ]; do sleep 0.01; done'`, "^$")
	start := harness.DialogPrelude + "run /usr/bin/python3 /srv/bulk.py fd00::3 " + lab.Addr(3) +
		"; ask; migrate 2 $P >/dev/null; ask\n"

	c.StartJob(1, "bulk", start+"for n in 1 2; do echo waits$n; until [ -e /run/go$n ]; do sleep 0.01; done; ask; done; end >/dev/null")
	c.WaitOutput(1, "cat /run/bulk", "waits1")
	c.KillDaemon(1, "rexecd")
	c.Must(1, "touch", "/run/go1")
	c.WaitOutput(1, "cat /run/bulk", "waits2")
	c.KillDaemon(2, "rexecd")
	c.Must(1, "touch", "/run/go2")
	c.ExpectEqual("the transfers", c.WaitJob(1, "bulk"), "ok\nok\nwaits1\nok\nwaits2\nok")

	const load = `nft -f - <<E
table inet test {
	counter sent {}
	counter invalid {}
	chain out { type filter hook output priority 0; tcp dport 7 counter name sent ct state invalid counter name invalid drop; }
	chain in { type filter hook input priority 0; tcp sport 7 ct state invalid counter name invalid drop; }
}
E
`
	const count = `bytes() { nft reset counter inet test $1 | sed -n 's/.* bytes //p'; }
bytes sent >/dev/null; ask; echo $(($(bytes sent) > 8 << 20)) $(bytes invalid); end`
	c.Expect(nil, start+load+count, "^ok\nok\nok\n1 0\nstatus 0\n$")
	c.Expect(nil, start+count, "^ok\nok\nok\n1 0\nstatus 0\n$") // tracked from the first SYN
}
