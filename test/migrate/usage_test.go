package migrate_test

import (
	"os"
	"testing"

	"ssi/internal/testkit"
	"ssi/lab"
	"ssi/test/harness"
)

// startPatient is harness.StartOneRoot with leases that outlast a busy machine.
func startPatient(t *testing.T, n int, files ...string) *harness.Cluster {
	c := harness.Start(t, n, harness.WithProfile("wan"), func(o *lab.Options) { o.Root = "/" })
	c.Install(files...)
	return c
}

// about has a script print "ok" if all numbers of its input are within two bounds, or else the numbers.
const about = `about() { awk -v a=$1 -v b=$2 '{ s = "ok"; for (i = 1; i <= NF; i++) if ($i < a || $i > b) s = $0; print s }'; }
`

// TestMovedTime: a process's CPU time migrates with it, and is counted once.
func TestMovedTime(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := startPatient(t, 3, "spender.c")
	const shown = `onnode 3 cut -d' ' -f14,15 /proc/$P/stat | awk '{ print ($1 + $2) * 10 }'`
	c.Expect(nil, harness.DialogPrelude+about+`run /srv/spender; ask 4 | about 380 600
migrate 2 $P >/dev/null; ask 4 | about 780 1100; `+shown+` | about 780 1100; ask child | about 0 200
ssi ps -o time -p $P | tail -1 | tr -dc 0-9 | about 0 1
migrate 1 $P >/dev/null; ask 0 | about 780 1150; ask 3 >/dev/null; ssi ps -o time -p $P | tail -1 | tr -dc 0-9 | about 1 1
end; times >$D/times; tail -1 $D/times | tr ms '  ' | awk '{ print ($2 + $4) * 1000 }' | about 1080 1800`,
		"^(ok\n){7}status 0\nok\n$")
	c.Expect(nil, harness.DialogPrelude+about+`run /srv/spender; pid=$P; ask 3 >/dev/null; ask thread >/dev/null
for n in 2 3 1 3 2 1; do migrate $n $P >/dev/null; ask 0 | about 280 99999; done
for i in 1 2; do ssi checkpoint -k $pid img; wait $P 2>/dev/null; run ssi restart img; ask 0 | about 280 99999; done; end`,
		"^(ok\n){8}status 0\n$")
	// The process reaches its CPU limit although its current kernel has counted less than a second.
	c.Expect(nil, harness.DialogPrelude+`ulimit -c 0; run /srv/spender 1; ask 8 >/dev/null; migrate 2 $P >/dev/null; echo 3 >&3; wait $P 2>/dev/null; kill -l $?`, "^XCPU\n$")
}

// TestMovedLimits: a process does not get rid of a seccomp filter or the limits of its cgroup by a move.
func TestMovedLimits(t *testing.T) {
	t.Parallel()
	c := startPatient(t, 3)
	c.Expect(nil, harness.DialogPrelude+`run /usr/bin/python3 -uc 'import ctypes, re, struct, sys
c = ctypes.CDLL(None, use_errno=True)
for line in sys.stdin:
    if line != "\n": # getppid fails with that number
        f = ctypes.create_string_buffer(struct.pack("HBBI" * 4, 0x20, 0, 0, 0, 0x15, 0, 1, 110, 6, 0, 0, 0x50000 + int(line), 6, 0, 0, 0x7fff0000))
        c.prctl(22, 2, struct.pack("HP", 4, ctypes.addressof(f)))
    print(c.syscall(110), ctypes.get_errno(), re.findall("filters:.(.*)", open("/proc/self/status").read())[0])'
ask 77; migrate 2 $P >/dev/null; ask; ask 78; for n in 3 1 2 1; do migrate $n $P >/dev/null; ask; done; end`,
		"^(-1 77 2\n){2}(-1 78 3\n){5}status 0\n$")

	source, err := os.ReadFile("../vproc/image/testdata/filtered.c")
	testkit.Must(t, err)
	c.RunLogin(1, string(source), "gcc", "-w", "-pthread", "-o", "/srv/filtered", "-xc", "-")
	c.Expect(nil, harness.DialogPrelude+"run /srv/filtered pause; ask; for n in 2 3 1 2; do migrate $n $P >/dev/null; ask; done; end",
		"^(77 0 77 88\n){5}status 0\n$")
	c.ExpectStatus(nil, harness.DialogPrelude+"run /srv/filtered; ask; migrate 2 $P; ask; end", 0, "^(77 0 77 88\n){2}status 0\n$", "which its surrogate must call")

	// A file simulates the controller, which the host may have bound to cgroup v1.
	c.ExpectStatus(nil, harness.DialogPrelude+`run cat; ask a; G=/sys/fs/cgroup/own; node="nsenter -t 1 -m"
$node sh -c "mkdir $G && echo $P >$G/cgroup.procs && mount -t tmpfs limits $G && echo 77 >$G/pids.max"
! migrate 2 $P >/dev/null || onnode 2 sh -c "$node cat /sys/fs/cgroup\$(sed -n s/^0:://p /proc/$P/cgroup)/pids.max" >&2; ask b; end`,
		0, "^a\nb\nstatus 0\n$", "^(77|migrate: .*its cgroup has pids.max 77, but the pids controller is not available on this node)\n$")
}
