package migrate_test

import (
	"fmt"
	"strings"
	"testing"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// whileMigrating is a script that runs the command $PROBE repeatedly on each of $NODES, while process $P leaves home,
// moves on and returns. Each success adds a line to $D/probedN. Node 1 is the home node, and node 4 takes no part.
// $OPTION is passed to migrate.
func whileMigrating() string {
	return fmt.Sprintf(`export P D PROBE
for n in $NODES; do
	onnode $n setsid -w bash -c 'until [ -e $D/moved ]; do eval "$PROBE" >/dev/null || { echo "on node $0"; exit 1; }; echo >>$D/probed$0; done' $n &
	probes="$probes $!"
	until [ -e $D/probed$n ] || ! kill -0 $! 2>/dev/null; do sleep 0.01; done
done
for round in $(seq %d); do for n in 2 3 1 3 2 1; do migrate $OPTION $n $P >/dev/null; done; done
: >$D/moved; for probe in $probes; do wait $probe || echo failed; done
`, harness.Rounds(3, 30))
}

// TestLookupDuringMigration: a request for a PID or its group finds a migrating process.
func TestLookupDuringMigration(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.StartOneRoot(t, 4)
	for name, probe := range map[string]struct{ nodes, command string }{
		"where_pid":      {"1 3 4", "where_pid $P"},
		"ssi kill":       {"1 3 4", "ssi kill -0 $P"},
		"ssi kill group": {"1 3 4", "ssi kill -0 -- -$P"},
		"ssi ps":         {"1 3 4", `[ $(ssi ps -e -o pid= | grep -cw $P) = 1 ]`},
		"ssi ps -p":      {"1 3 4", "ssi ps -p $P"},
		"kill":           {"3 4", "kill -0 $P"},
		"killpg":         {"1 3 4", "kill -0 -- -$P"},
		"ioprio_get":     {"1 4", "ionice -p $P"},
	} {
		c.Subtest(name, func(c *harness.Cluster) {
			c.Expect(nil, harness.DialogPrelude+fmt.Sprintf(`setsid sleep 600 & P=$!; asleep $P
D=$(mktemp -dp /srv) NODES='%s' PROBE='%s'
%s kill $P`, probe.nodes, probe.command, whileMigrating()), "^$")
		})
	}
}

// probeEachMigration is like whileMigrating, but restarts the probes for each migration. On the source, they start when
// the process is frozen: an earlier reader gets the kernel's own files, which end at the commit (decision 0132).
func probeEachMigration() string {
	return fmt.Sprintf(`export P D PROBE; from=1; record=/run/ssi/transits/$P
for round in $(seq %d); do for to in 2 3 1 3 2 1; do
	rm -f $D/moved $D/started*; probes=
	for n in $from $to 4; do
		onnode $n setsid -w bash -c '[ $0 != $1 ] || while [ -e $2 ]; do :; done; : >$D/started$0
			[ $0 != $1 ] || until [ -e $2 ] || [ -e $D/moved ]; do :; done
			until eval "$PROBE" >/dev/null || { echo "on node $0, from $1"; exit; }; [ -e $D/moved ]; do :; done' \
			$n $from $record & probes="$probes $!"
	done
	for n in $from $to 4; do until [ -e $D/started$n ]; do sleep 0.01; done; done
	migrate $OPTION $to $P >/dev/null; : >$D/moved; wait $probes; from=$to
done; done
`, harness.Rounds(1, 10))
}

// TestProcDuringMigration: every node lists a migrating process, and shows it under its own name.
func TestProcDuringMigration(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.StartOneRoot(t, 4)
	run := func(name, nodes, probe, option, script string) {
		c.Subtest(name+option, func(c *harness.Cluster) {
			c.Expect(nil, harness.DialogPrelude+fmt.Sprintf(`D=$(mktemp -dp /srv) NODES='%s' PROBE='%s' OPTION=%s
setsid -f sh -c 'echo $$ >$0/pid; exec sleep 600' $D </dev/null >/dev/null 2>&1
until [ -s $D/pid ]; do sleep 0.01; done; P=$(cat $D/pid); asleep $P
%s ssi kill $P; while [ -d /proc/$P ]; do sleep 0.01; done`, nodes, probe, option, script), "^$")
		})
	}
	for _, option := range []string{"", "-j"} {
		run("listing", "1 3 4", `[ $(ls /proc | grep -cx $P) = 1 ]`, option, whileMigrating())
		for name, probe := range map[string]string{
			"exists":  `[ -d /proc/$P ]`,
			"comm":    `read name </proc/$P/comm && [ $name = sleep ] || ! echo "read \"$name\"" >&2`,
			"environ": `grep -qz ^PATH= /proc/$P/environ`,
			"pgrep":   `[ "$(pgrep -xf "sleep 60[0]")" = $P ]`,
			"ps":      `[ "$(ps -o comm= -p $P)" = sleep ]`,
		} {
			run(name+" elsewhere", "4", probe, option, whileMigrating())
			run(name, "", probe, option, probeEachMigration())
		}
	}
}

// TestProcAfterCrash: the record of a frozen process does not outlast a daemon's crash.
func TestProcAfterCrash(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.StartOneRoot(t, 3)
	for _, role := range []string{"node", "rexecd", "mount"} {
		for _, victim := range []id.Node{1, 2} {
			c.Subtest(fmt.Sprint(role, victim), func(c *harness.Cluster) {
				pid := strings.TrimSpace(c.Script(1, `D=$(mktemp -dp /srv)
setsid -f sh -c 'echo $$ >$1/pid; exec python3 -c "$0" $1 200000000' '`+
					strings.Replace(countSignals, "os.setsid()\n", "", 1)+`' $D </dev/null >/dev/null 2>&1
until [ -e $D/ready ]; do sleep 0.01; done; cat $D/pid`))
				c.StartJob(1, "migration", "migrate --memory full 2 "+pid+" || true")
				c.Must(1, "sh", "-c", `until [ -e /run/ssi/transits/$0 ]; do :; done`, pid)
				c.KillDaemon(victim, role)
				c.WaitJob(1, "migration")
				for n := id.Node(1); n <= 3; n++ {
					c.WaitMatch(n, "onnode "+n.String()+" ps -o stat=,comm= -p "+pid, `^S\S* +python3\n$`)
				}
				c.Script(3, "ssi kill -KILL "+pid)
				for n := id.Node(1); n <= 3; n++ {
					c.WaitMatch(n, "onnode "+n.String()+" ls /proc | grep -cx "+pid+" || true", "^0\n$")
				}
			})
		}
	}
}

// TestProcBeforeFirstPoll: a process returns to a home node whose /proc has never looked for it. Its restore opens a
// file there, and another process looks for it at any time.
func TestProcBeforeFirstPoll(t *testing.T) {
	t.Parallel()
	harness.StartOneRoot(t, 2).Expect(nil, harness.DialogPrelude+`for i in $(seq 20); do
	run onnode 2 bash -c 'exec 5</proc/$$/where; echo ready; read; read n </proc/$$/where; echo $n'; read -r line <&4
	migrate 1 $P >/dev/null & sleep 0.0$((i % 10))$((i % 3 * 3)); [ -d /proc/$P ] || echo missing
	wait $!; echo >&3; end
done | sort | uniq -c`, `^ *20 1\n *20 status 0\n$`)
}

// TestLocationIsRestored: the home node learns where a process runs from its surrogate, if the node daemon has died
// before it could record that.
func TestLocationIsRestored(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 3, harness.WithProfile("wan"))
	c.Script(1, "setsid -f sh -c 'echo $$ >/run/pid; exec sleep 600' </dev/null >/dev/null 2>&1")
	c.WaitOutput(1, "cat /proc/$(cat /run/pid)/comm", "sleep")
	c.Script(1, "P=$(cat /run/pid); migrate 2 $P; until ssi kill -0 $P; do :; done; rm /run/ssi/surrogates/$P*")
	c.KillDaemon(1, "node")
	c.WaitOutput(1, "echo on $(where_pid $(cat /run/pid))", "on 2")
	c.Script(1, "P=$(cat /run/pid); migrate 3 $P; kill $P")
}

// countSignals counts signal 40 until it gets signal 41, which the kernel delivers last. Its arguments are a directory
// and the number of bytes to allocate.
const countSignals = `import os, signal, sys
signal.pthread_sigmask(signal.SIG_BLOCK, [40, 41])
os.setsid()
ballast = b"x" * int(sys.argv[2])
open(sys.argv[1] + "/ready", "w").close()
count = 0
while signal.sigwaitinfo([40, 41]).si_signo == 40:
    count += 1
open(sys.argv[1] + "/count", "w").write(str(count))`

// TestSignalsDuringMigration: a migrating process gets every signal that was sent successfully. Only a signal to its
// group may arrive twice.
func TestSignalsDuringMigration(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.StartOneRoot(t, 4)
	for name, probe := range map[string]struct{ command, comparison string }{
		"process": {"kill -40 $P && ssi kill -40 $P", "-eq"},
		"group":   {"kill -40 -- -$P && ssi kill -40 -- -$P", "-ge"},
	} {
		c.Subtest(name, func(c *harness.Cluster) {
			c.Expect(nil, harness.DialogPrelude+fmt.Sprintf(`D=$(mktemp -dp /srv) NODES='1 3 4' PROBE='{ %s; }'
python3 -c '%s' $D 0 & P=$!
until [ -e $D/ready ]; do sleep 0.01; done
%s kill -41 $P; wait $P
sent=$(cat $D/probed* $D/probed* | wc -l)
[ $(cat $D/count) %s $sent ] || echo "received $(cat $D/count) of $sent"`,
				probe.command, countSignals, whileMigrating(), probe.comparison), "^$")
		})
	}
}

// TestReturnWithManySignals: a process that returns home gets the signals that its surrogate has caught meanwhile.
func TestReturnWithManySignals(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 2)
	c.Expect(nil, harness.DialogPrelude+`D=$(mktemp -dp /srv); python3 -c '`+countSignals+`' $D 100000000 & P=$!
until [ -e $D/ready ]; do sleep 0.01; done
migrate --memory full 2 $P >/dev/null
onnode 2 sh -c ": >$D/watching; while [ ! -e $D/moved ] && grep -qs '^TracerPid:.0' /proc/$P/status; do :; done" & W=$!
until [ -e $D/watching ]; do sleep 0.01; done
{ migrate --memory full 1 $P >/dev/null; : >$D/moved; } & M=$!
wait $W; for i in $(seq 3000); do kill -40 $P; done
wait $M; kill -41 $P; wait $P; cat $D/count`, "^3000$")
}

// TestStopDuringMigration: SIGSTOP to a frozen process stops it, wherever it then is, and later signals reach it.
func TestStopDuringMigration(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.StartOneRoot(t, 3)
	for _, route := range [][2]int{{1, 2}, {2, 3}, {2, 1}} {
		for _, delay := range []string{"0", "0.05"} { // during the dump, and while the memory is sent
			c.Expect(nil, harness.DialogPrelude+fmt.Sprintf(`D=$(mktemp -dp /srv); python3 -c '%s' $D 100000000 & P=$!
until [ -e $D/ready ]; do sleep 0.01; done
migrate --memory full %[2]d $P >/dev/null
onnode %[2]d sh -c ": >$D/watching; while [ ! -e $D/moved ] && grep -qs '^TracerPid:.0' /proc/$P/status; do :; done
	sleep %[4]s; kill -STOP $P" & W=$!
until [ -e $D/watching ]; do sleep 0.01; done
migrate --memory full %[3]d $P 2>&1 | grep -v -e 'has moved' -e 'it is stopped'; : >$D/moved; wait $W
until ssi ps -p $P -o stat= | grep -q T; do sleep 0.01; done
kill -CONT $P; kill -41 $P; wait $P; cat $D/count`, countSignals, route[0], route[1], delay), "^0$")
		}
	}
}
