package migrate_test

import (
	"testing"

	"ssi/internal/api"
	"ssi/test/harness"
)

// TestPidfdFollowsProcess: a pidfd reports a process as ended only when it has exited. If the pidfd is one of the
// kernel's and cannot follow, its owner migrates too or the migration is refused.
func TestPidfdFollowsProcess(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3)
	c.Install("pidfdwatch.py")
	for _, n := range harness.FirstNodes(3) {
		c.WaitOutput(n, "findmnt -no FSTYPE /", api.KindCFS)
	}
	const prelude = `set -e; cd /srv
detach() { onnode $1 sh -c "cd /srv; setsid -f $2 </dev/null >>log 2>&1"; }
start() { mkfifo started; detach 2 "sh -c 'echo \$\$ >started; exec sleep 9051'"; cat started >pid; rm started; }
watch() { mkfifo $2.ask $2.answer; detach $1 "/usr/bin/python3 pidfdwatch.py $2"; cat $2.answer >$2.pid; }
ask() { echo $2 >$1.ask; cat $1.answer; }
move() { migrate -j $1 $(cat pid) >/dev/null; }
`
	c.Subtest("job", func(c *harness.Cluster) {
		c.Expect(nil, prelude+"start; watch 1 a; for n in 3 2 3 1 2 3; do move $n; ask a 0; done; watch 1 b",
			"^(sent\n){6}$")
		c.Reboot(2)
		c.WaitOutput(2, "findmnt -no FSTYPE /", api.KindCFS)
		c.Expect(nil, prelude+"ask a 0; move 2; ask a 0; ask b 15", "^sent\nsent\nsent, ended\n$")
	})
	c.Subtest("process with a surrogate", func(c *harness.Cluster) {
		c.Expect(nil, prelude+`start; migrate 3 $(cat pid) >/dev/null; watch 1 c
for n in 1 3 2 3; do migrate $n $(cat pid) >/dev/null; ask c 0; done
watch 3 d; migrate 1 $(cat pid) 2>&1 && exit 1; ask d 15`,
			`^(sent\n){4}migrate: .*process \d+ has a pidfd for it.*\nsent, ended\n$`)
	})
	c.Subtest("pidfds of the kernel", func(c *harness.Cluster) {
		c.Expect(nil, prelude+"start; move 3; watch 2 e; move 2 2>&1 && exit 1; ask e 0; ask e 15",
			`^migrate: .*process \d+ on this node has a pidfd for process \d+\nsent\nsent, ended\n$`)
		c.Expect(nil, prelude+"start; watch 2 f; ssi drain 2 | grep -c '2 processes'; ask f 0; ask f 15",
			"^1\nsent\nsent, ended\n$")
		c.Expect(nil, prelude+"ssi undrain 2 >/dev/null; start; move 1; watch 1 g; ssi undrain 2",
			"^Job .* cannot return: its processes of node 2 are tied to those of node 1")
	})
}
