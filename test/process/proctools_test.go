package process_test

import (
	"strings"
	"testing"

	"ssi/test/harness"
)

// TestProcTools: programs that are particular about /proc, on a node that is one of several.
func TestProcTools(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 2)
	for _, x := range []struct{ name, script, stdout string }{
		// It signals by a descriptor of /proc/PID.
		{"killall", `sleep 4721 & a=$!; onnode 2 sleep 4721 & b=$!
			until [ "$(pgrep -xfc 'sleep 4721')" = 2 ]; do :; done
			killall sleep; { wait $a; echo $?; wait $b; echo $?; } 2>/dev/null`, `^143\n143\n$`},
		{"by the directory of a local process", `sleep 4722 & python3 -c '
import os, signal, sys
d = os.open("/proc/" + sys.argv[1], os.O_RDONLY | os.O_DIRECTORY)
signal.pidfd_send_signal(d, signal.SIGTERM)' $!; wait $! 2>/dev/null; echo $?`, `^143\n$`},
		// A child of a remote command has no local surrogate.
		{"by a pidfd", `onnode 2 sh -c 'sleep 4725; exit 7' 2>/dev/null & until p=$(pgrep -xf 'sleep 4725'); do :; done; python3 -c '
import os, select, signal, sys
a, b = os.pidfd_open(int(sys.argv[1])), os.pidfd_open(int(sys.argv[1]))
signal.pidfd_send_signal(a, 0); signal.pidfd_send_signal(b, signal.SIGTERM)
print(select.select([a], [], []) == ([a], [], []), a != b)
try: signal.pidfd_send_signal(a, 0)
except ProcessLookupError: print("ended")' $p; wait $!; echo $?`, `^True True\nended\n7\n$`},
		// These calls never return EINTR on Linux. A fast timer exposes any call that waits for the daemon.
		{"signals to the own node are not interrupted", `python3 -c '
import ctypes, os, signal
libc = ctypes.CDLL(None, use_errno=True)
signal.signal(signal.SIGALRM, lambda *_: None)
me, own = os.getpid(), os.pidfd_open(os.getpid())
signal.setitimer(signal.ITIMER_REAL, 0.0003, 0.0003)
failed = sum(r != 0 for _ in range(10000) for r in (libc.kill(0, 0), libc.kill(me, 0), libc.syscall(424, own, 0, 0, 0)))
signal.setitimer(signal.ITIMER_REAL, 0); print(failed)'`, `^0\n$`},
		{"find", `sleep 4723 & onnode 2 sleep 4723 & until [ "$(pgrep -xfc 'sleep 4723')" = 2 ]; do :; done
			for p in $(pgrep -xf 'sleep 4723'); do find /proc -maxdepth 1 -type d -name $p; done | wc -l; pkill -xf 'sleep 4723'; wait`, `^2\n$`},
		{"systemd-tmpfiles", `echo 'd /run/made' >/tmp/made.conf; systemd-tmpfiles --create /tmp/made.conf; test -d /run/made; echo $?`, `^0\n$`},
		{"type of the file system", `stat -f -c %T /proc /proc// /proc/self /dev/pts`, `^proc\nproc\nproc\ndevpts\n$`},
		// The same service runs on each node.
		{"start-stop-daemon", `for n in 1 2; do onnode $n start-stop-daemon --start --background --exec /usr/bin/sleep -- 4724 || echo $n; done
			until [ "$(pgrep -xfc '/usr/bin/sleep 4724')" = 2 ]; do :; done
			onnode 2 start-stop-daemon --stop --exec /usr/bin/sleep
			while [ "$(pgrep -xfc '/usr/bin/sleep 4724')" = 2 ]; do :; done; cat /proc/$(pgrep -xf '/usr/bin/sleep 4724')/where`, `(?s)^(.*\n)?1\n$`},
	} {
		t.Run(x.name, func(t *testing.T) { c.Expect(nil, strings.TrimSpace(x.script), x.stdout) })
	}
}
