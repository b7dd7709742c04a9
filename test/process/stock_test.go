package process_test

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestStockTools: programs that know nothing of ssi, on node 1, see and act on a
// process of node 2 by its PID.
func TestStockTools(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 3)
	if got := c.RunLogin(1, "", "onnode", "2", "sh", "-c", "cd /usr && setsid sleep 4711 </dev/null >/dev/null 2>&1 &"); got.Status != 0 {
		t.Fatalf("%+v", got)
	}
	pid := ""
	testkit.Eventually(c.T, "pgrep finds it", func() bool {
		pid = strings.TrimSpace(c.RunLogin(1, "", "pgrep", "-xf", "sleep 4711").Stdout)
		return pid != ""
	})
	there := strings.TrimSpace(c.Must(2, "pgrep", "-xf", "sleep 4711"))
	if pid != there {
		t.Fatalf("node 1 sees process %s, node 2 has %s", pid, there)
	}
	named := func(s string) string { return strings.ReplaceAll(s, "PID", pid) }

	for _, x := range []struct{ script, stdout string }{
		{"ps -p PID -o pid=,user=,comm=,args=", `^ *PID root +sleep +sleep 4711\n$`},
		{"ps aux | grep -c '[s]leep 4711'", `^1\n$`},
		{"ps -ef | grep '[s]leep 4711'", `^root +PID +1 .* sleep 4711\n$`},
		{"pidof sleep", `\bPID\b`},
		{"pstree -p | grep -c 'sleep(PID)'", `^1\n$`},
		{"top -b -n 1 -p PID | tail -n 1", `^ *PID root .* sleep *\n$`},
		{"lsof -p PID -a -d cwd", `sleep +PID root +cwd +\S+ .* /usr`},
		{"readlink /proc/PID/exe /proc/PID/cwd", `^/usr/bin/sleep\n/usr\n$`},
		{"tr '\\0' ' ' </proc/PID/cmdline", `^sleep 4711 $`},
		{"cat /proc/PID/where", `^2\n$`},
		{"ls /proc/PID/fd /proc/PID/task", `^/proc/PID/fd:\n0\n1\n2\n\n/proc/PID/task:\nPID\n$`},
		{"cat /cluster/node2/proc/PID/comm", `^sleep\n$`},
		{"cat /proc/cluster/self; awk '$2 == \"UP\" {print $1}' /proc/cluster/nodes", `^1\n1\n2\n3\n$`},
		{"awk '$5 == \"UP\" {print $3}' /proc/cluster/events", `^1\n2\n3\n$|^1\n3\n2\n$`},

		{"kill -0 PID; bash -c 'kill -0 PID'; dash -c 'kill -0 PID'; python3 -c 'import os; os.kill(PID, 0)'", `^$`},
		{"renice -n 3 -p PID >/dev/null && until ps -o ni= -p PID | grep -q '^ *3$'; do :; done", `^$`},
		{"chrt -b -p 0 PID && chrt -p PID", `SCHED_BATCH`},
		{"taskset -p 1 PID >/dev/null && taskset -p PID", `mask: 1\n$`},
		{"ionice -c 3 -p PID && ionice -p PID", `^idle\n$`},
		{"prlimit --pid PID --core=7:8 && prlimit --pid PID --core -o SOFT,HARD --noheadings", `^ *7 +8\n$`},
		{"kill -STOP PID && until ps -o stat= -p PID | grep -q T; do :; done; kill -CONT PID && until ps -o stat= -p PID | grep -q S; do :; done", `^$`},
		{"python3 -c 'import os; print(os.getpgid(PID) == PID, os.getsid(PID) == PID)'", `^True True\n$`},
		{"strace -f -e trace=kill sh -c 'kill -0 PID' 2>&1", `kill\(PID, 0\) += 0`},

		// A nested PID namespace is isolated, and programs that change user keep working.
		{"unshare -Upf --mount-proc sh -c 'kill -0 1 && echo $(ps -e -o pid=)'", `^1 \d+( \d+)?\n$`},
		{"su -s /bin/sh -c 'id -u' nobody; sudo -n id -u", `^65534\n0\n$`},

		{"python3 -c 'import ctypes; print(ctypes.CDLL(None).syscall(0x5501))'", `^1\n$`},
		{"sysctl -n kernel.ostype; bash -c 'cat <(echo x)'; free >/dev/null; uptime -p >/dev/null", `^Linux\nx\n$`},
	} {
		c.Expect(nil, named(x.script), named(x.stdout))
	}

	for _, x := range []struct {
		script         string
		status         int
		stdout, stderr string
	}{
		// A pinned tracer cannot migrate to its tracee.
		{"trap '' 16; strace -p PID", 1, `^$`, `attach: ptrace\(PTRACE_SEIZE, PID\): Operation not permitted`},
		{"trap '' 16; gdb -p PID -batch 2>&1 | grep -i ptrace", 0, `ptrace: Operation not permitted`, `^$`},
		{"localview pgrep -xf 'sleep 4711'", 1, `^$`, `^$`},
		{"onnode -l 3 pgrep -xf 'sleep 4711'", 1, `^$`, `^$`},
		{"onnode 3 pgrep -xf 'sleep 4711'", 0, `^PID\n$`, `^$`},
		{"kill -0 4194303", 1, `^$`, `No such process`},
	} {
		c.ExpectStatus(nil, named(x.script), x.status, named(x.stdout), named(x.stderr))
	}

	// Another user sees what the kernel there would show it, and no more.
	c.Expect(harness.Nobody(), named("ps -p PID -o comm="), `^sleep\n$`)
	for _, x := range []struct{ script, stderr string }{
		{"kill -0 PID", `Operation not permitted`},
		{"renice -n 9 -p PID", `Operation not permitted|Permission denied`},
		{"cat /proc/PID/environ", `Permission denied`},
		{"ls /proc/PID/fd", `Permission denied`},
		{"readlink -v /proc/PID/exe", `Permission denied`},
		{"cat /proc/PID/maps", `Permission denied`},
	} {
		script := named(x.script)
		got := c.RunLogin(1, "", slices.Concat(harness.Nobody(), []string{"sh", "-c", script})...)
		if got.Status == 0 || got.Stdout != "" || !regexp.MustCompile(x.stderr).MatchString(got.Stderr) {
			t.Errorf("nobody: %s: %+v, want %q", script, got, x.stderr)
		}
	}

	c.Expect(nil, named("pkill -xf 'sleep 4711'; while kill -0 PID 2>/dev/null; do :; done; while [ -e /proc/PID ]; do :; done"), `^$`)
}

// TestNodeGoesDark: when a node dies, its processes disappear from /proc on the others, and signals to them fail with
// ESRCH.
func TestNodeGoesDark(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 3)
	c.RunLogin(1, "", "onnode", "2", "sh", "-c", "setsid sleep 4712 </dev/null >/dev/null 2>&1 &")
	pid := ""
	testkit.Eventually(c.T, "pgrep finds it", func() bool {
		pid = strings.TrimSpace(c.RunLogin(1, "", "pgrep", "-xf", "sleep 4712").Stdout)
		return pid != ""
	})
	// Both a polled pidfd and a waiting caller detect the exit.
	c.RunLogin(1, "", "sh", "-c", `setsid python3 -c '
import os, select, sys
fd = os.pidfd_open(int(sys.argv[1]))
open("/run/open", "w").close()
select.select([fd], [], [])
open("/run/polled", "w").close()
' `+pid+` </dev/null >/dev/null 2>&1 &
setsid sh -c 'onnode 2 sleep 4713; echo $? >/run/status.new; mv /run/status.new /run/status' </dev/null >/dev/null 2>&1 &`)
	testkit.Eventually(c.T, "the pidfd is open, the command runs", func() bool {
		_, status := c.Try(1, "test", "-e", "/run/open")
		return status == 0 && c.RunLogin(1, "", "pgrep", "-xf", "sleep 4713").Status == 0
	})
	testkit.Must(c.T, c.Crash(c.Context(), 2))
	testkit.Eventually(c.T, "the entries are gone", func() bool { return c.RunLogin(1, "", "sh", "-c", "test -e /proc/"+pid).Status != 0 })
	c.ExpectStatus(nil, "kill -0 "+pid, 1, `^$`, `No such process`)
	testkit.Eventually(c.T, "the waiters are told", func() bool {
		_, polled := c.Try(1, "test", "-e", "/run/polled")
		out, _ := c.Try(1, "cat", "/run/status")
		return polled == 0 && out == "255\n"
	})
}

// TestMountRoleKilled: the server of the clusterwide /proc is killed while programs read it. None sees an error, and
// remote processes stay visible.
func TestMountRoleKilled(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 2)
	c.RunLogin(1, "", "onnode", "2", "sh", "-c", "setsid sleep 4714 </dev/null >/dev/null 2>&1 &")
	testkit.Eventually(c.T, "pgrep finds it", func() bool { return c.RunLogin(1, "", "pgrep", "-xf", "sleep 4714").Status == 0 })
	c.RunLogin(1, "", "sh", "-c", `setsid sh -c 'while [ ! -e /run/enough ]; do
ps -e -o args= >/run/list 2>/run/errors || echo status $? >>/run/bad
[ -s /run/errors ] && cat /run/errors >>/run/bad
grep -q "sleep 4714" /run/list || echo missing >>/run/bad
echo x >>/run/rounds
done' </dev/null >/dev/null 2>&1 &`)
	rounds := func() int {
		out, _ := c.Try(1, "cat", "/run/rounds")
		return len(out)
	}
	for range 3 {
		before := rounds()
		c.KillDaemon(1, "mount")
		testkit.Eventually(c.T, "it goes on", func() bool { return rounds() > before+4 })
	}
	c.Must(1, "touch", "/run/enough")
	if out, status := c.Try(1, "cat", "/run/bad"); status == 0 {
		t.Errorf("programs saw: %s", out)
	}
}
