package migrate_test

import (
	"testing"

	"ssi/test/harness"
)

// TestKernelFilesAtHome: a process that returns home is restored after the commit. It must get its files of /proc
// there, or be refused beforehand.
func TestKernelFilesAtHome(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 2)
	c.Script(2, "ip link add here type veth peer name there")
	c.Script(1, `cd /srv; mkfifo -m 666 dialog; cat >holder.py <<'END'
import os, signal, subprocess, sys
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
def step():
    with open("/srv/dialog", "w") as f: print(os.getpid(), file=f)
    signal.sigwait([signal.SIGUSR1])
def child(): return subprocess.Popen(["cat"], stdin=subprocess.PIPE)
step(); exec(sys.argv[1]); step(); exec(sys.argv[2]); step()
END`)
	const moved = "^1\nchecked\n$"
	for _, test := range []struct{ open, check, want string }{
		{`c = child(); f = os.open(f"/proc/{c.pid}/stat", 0); c.communicate()`,
			"try: os.read(f, 9); exit(1)\nexcept ProcessLookupError: pass", moved},
		{`c = child(); os.chdir(f"/proc/{c.pid}"); c.communicate()`, `assert not os.path.exists("stat")`, moved},
		{`f = os.open("/proc/self/ns/net", 0)`, `assert os.path.samestat(os.fstat(f), os.stat("/proc/self/ns/net"))`, moved},
		{`os.chdir("/proc/self"); f = open("stat")`, `assert f.read().split()[0] == open("stat").read().split()[0]`, moved},
		{`f = open("/proc/sys/net/ipv4/conf/here/forwarding")`, "f.read()", "forwarding: no such file.*\n2\nchecked\n$"},
		{`os.chdir("/proc/sys/net/ipv4/conf/here")`, `open("forwarding")`, "here: no such file.*\n2\nchecked\n$"},
		{`f = open("/proc/vmallocinfo"); os.setuid(65534)`, "", "vmallocinfo: permission denied\n2\nchecked\n$"},
		{`f = open("/proc/self/auxv"); os.setuid(65534)`, "", "auxv: permission denied\n2\nchecked\n$"},
		{`f = open("/proc/self/stat"); g = open("/proc/meminfo"); os.setuid(65534)`, "f.read(); g.read()", moved},
	} {
		c.Expect(nil, `cd /srv; setsid -f /usr/bin/python3 -S holder.py '`+test.open+`' '`+test.check+
			`' </dev/null >/dev/null 2>&1
pid=$(cat dialog); migrate 2 $pid >/dev/null; kill -USR1 $pid; cat dialog >/dev/null
migrate 1 $pid 2>&1 >/dev/null || true
where_pid $pid && kill -USR1 $pid && timeout 60 cat dialog >/dev/null && echo checked && kill $pid`, test.want)
	}
}
