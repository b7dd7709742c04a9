package migrate_test

import (
	"testing"

	"ssi/internal/api"
	"ssi/test/harness"
)

// recallPrelude defines start, which runs a script on node 2 as an ordinary user, and await, which waits for a file.
const recallPrelude = `mkdir -p -m 777 /srv/r; cd /srv/r; rm -f *
start() { onnode 2 setpriv --reuid=65534 --regid=65534 --clear-groups sh -c 'setsid -f sh -c "$0" </dev/null >out 2>&1' "$1"; }
quietly() { "$@" >said || { cat said; finish; exit 1; }; }
await() { until test -s $1; do sleep 0.05; done; }
finish() { echo >go; until grep -q status out; do sleep 0.05; done; cat out; }
cat >child <<'END'
echo before; echo $$ >pid; until test -e go; do sleep 0.05; done; echo after; echo error >&2; exit 5
END
echo 'sh child; echo child $?; exit 7' >command
`

// TestDrainCommandWithChildren: neither the node of a command that has children nor that of its caller is needed after
// a drain. Output, input and exit statuses are those of one machine.
func TestDrainCommandWithChildren(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3)
	c.WaitOutput(3, "findmnt -no FSTYPE /", api.KindCFS)
	const (
		command = `start 'onnode 3 sh command; echo status $?'; await pid; `
		result  = "before\nafter\nerror\nchild 5\nstatus 7\n$"
	)
	for _, s := range []struct{ name, script, want string }{
		{"the command's node", command + "quietly ssi drain 3; where_pid $(cat pid); finish", "^2\n" + result},
		{"the caller's node", command + "quietly ssi drain 2; where_pid $(cat pid); finish", "^3\n" + result},
		{"a dry run", command + "quietly ssi drain -n 3; where_pid $(cat pid); finish", "^3\n" + result},
		{"a drain after a dry run", command + "quietly ssi drain -n 3; quietly ssi drain 3; finish", "^" + result},
		{"a pipeline", `start 'onnode 3 sh command 2>&1 | tr a-z A-Z; echo status'; await pid
quietly ssi drain 3; quietly ssi undrain 3; quietly ssi drain 2; finish`, "^BEFORE\nAFTER\nERROR\nCHILD 5\nstatus\n$"},
		{"a child that reads", `seq 100000 >in; echo 'read first; sh child >/dev/null 2>&1 </dev/null; wc -l' >reader
start 'onnode 3 sh -c "sh reader; :" <in; echo status $?'; await pid; quietly ssi drain 3; finish`, "^99999\nstatus 0\n$"},
		{"make", `printf 'all: a b c\na b c:\n\t@echo >pid; until test -e go; do true | cat; done; echo made\n' >Makefile
start 'onnode 3 make -j; echo status $?'; await pid; quietly ssi drain 3; finish`, "^(made\n){3}status 0\n$"},
	} {
		c.Subtest(s.name, func(c *harness.Cluster) {
			c.Expect(nil, "set -e; "+recallPrelude+s.script, s.want)
			c.Script(1, "ssi undrain 2; ssi undrain 3")
		})
	}
}
