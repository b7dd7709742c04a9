package process_test

import (
	"strconv"
	"strings"
	"testing"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestPlace: a remote command has its caller's PID, parent, group and session on every node. Placeholder processes are
// neither visible nor leaked.
func TestPlace(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 3)
	ps := func(n id.Node, columns string) string {
		t.Helper()
		return c.RunLogin(n, "", "ps", "-e", "-o", columns).Stdout
	}
	standIns := func() int {
		n, err := strconv.Atoi(strings.TrimSpace(c.Must(2, "sh", "-c", "pgrep -cx ssi-standin || true")))
		testkit.Must(t, err)
		return n
	}

	// The shell and the command report the same identity.
	c.Expect(nil, `me=$$; f=$(mktemp)
onnode 2 sh -c 'ps -o pid=,ppid=,pgid=,sid= -p $$; read x' <&- >$f &
wait
set -- $(cat $f); [ $1 = $! ] && [ $2 = $me ] && set -- "$@" $(ps -o pgid=,sid= -p $me) && [ "$3 $4" = "$5 $6" ] && echo same || echo "$@"`, "^same\n$")
	// The command's children see it, and it sees the processes of its home node.
	c.Expect(nil, `onnode 2 sh -c 'sh -c "ps -o comm= -p \$PPID"; ps -o comm= -p $PPID'`, "^sh\nsh\n$")
	// On the local node the caller becomes the command.
	c.Expect(nil, `onnode 1 sh -c 'echo $$ $SSI_NODE' & wait; echo $! 1`, `^(\d+ 1)\n(\d+ 1)\n$`)
	// A command also runs back on its parent's node.
	c.Expect(nil, `onnode 2 onnode 1 sh -c 'echo $SSI_NODE; exit 7'; echo $?`, "^1\n7\n$")
	// A session leader, and an orphan.
	c.Expect(nil, `setsid -w onnode 2 sh -c '[ $(ps -o sid= -p $$) = $$ ] && echo leader'`, "^leader\n$")
	c.Expect(nil, `(onnode 2 sh -c 'read x; while [ $(ps -o ppid= -p $$) != 1 ]; do :; done; echo orphan' <&- & sleep 0) | cat`, "^orphan\n$")

	// Each node lists the command once. If a third node kills it, its parent is notified.
	r := c.RunLogin(1, "", "bash", "-c", `onnode 2 sleep 4761 & echo $!
until onnode 3 ps -o args= -p $! | grep -qx "sleep 4761"; do :; done
for n in 1 2 3; do onnode $n ps -e -o args= | grep -cx "sleep 4761"; onnode $n ps -e -o comm= | grep -c ^ssi-standin; done
onnode 3 kill $!; wait $!; echo $?`)
	if lines := strings.Fields(r.Stdout); len(lines) != 8 || strings.Join(lines[1:], " ") != "1 0 1 0 1 0 143" {
		t.Errorf("%+v", r)
	}

	// SIGKILL to the surrogate kills the command, and the reverse.
	const killed = "^(Killed\n)?$" // a shell may say so
	c.ExpectStatus(nil, `onnode 2 sleep 4762 & until onnode 2 pgrep -xf "sleep 4762" >/dev/null; do :; done; kill -9 $!; wait $!; echo $?`, 0, "^137\n$", killed)
	testkit.Eventually(c.T, "it is gone", func() bool { return !strings.Contains(ps(3, "args="), "sleep 4762") })
	c.ExpectStatus(nil, `onnode 2 sh -c 'kill -9 $$'; echo $?`, 0, "^137\n$", killed)

	// After the node daemon is killed, commands work again and nothing is leaked.
	c.Must(2, "sh", "-c", "kill -9 $(pgrep -P 1 -f '^ssi node')")
	testkit.Eventually(c.T, "commands run again", func() bool {
		return strings.TrimSpace(c.RunLogin(1, "", "sh", "-c", `onnode 2 sh -c 'ps -o comm= -p $PPID'; :`).Stdout) == "sh"
	})
	testkit.Eventually(c.T, "one stand-in is left, for the next", func() bool { return standIns() <= 1 })
	if list := ps(2, "comm="); strings.Contains(list, "ssi-standin") {
		t.Errorf("stand-ins are shown:\n%s", list)
	}
}
