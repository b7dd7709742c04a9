package ipc_test

import (
	"fmt"
	"os"
	"strings"
	"testing"
)

// deviceTimes measures node 1's access to the devices of node 2. $1 is node 2's address, $2 the MiB of disk to use,
// and $3 the number of single-byte reads.
var deviceTimes = deviceScript{name: "times", script: `MIB=$2 BYTES=$3
rate() { local began=$(date +%s%N); "$@" 2>/dev/null; local took=$(($(date +%s%N) - began))
	awk "BEGIN { printf \"%.1f\\n\", $MIB * 1048576 * 1000 / $took }"; }
best() { for i in 1 2 3; do "$@"; done | sort -n | tail -1; }
least() { for i in 1 2 3 4 5; do "$@"; done | sort -n | head -1; }
link() { there devices source 7016 & devices sink $1 7016; wait; }
trip() { there devices echo 7017 & devices ping $1 7017; wait $!; }
pair; typed() { head -c $BYTES /dev/zero >&5; sleep 0.3; "$@" r read $BYTES; }
echo "read of a byte: $(least typed devices times $R/$T) µs (budget 300); on its node $(least typed there devices times /dev/$T) µs"
echo "round trip of a byte by TCP: $(least trip $1) µs"
echo "open of a terminal: $(least devices times $R/$T r open 10) µs"; exec 5>&-; wait
echo "TCP: $(best link $1) MB/s"
for way in "read if=DISK of=/dev/null" "write if=/dev/zero of=DISK conv=notrunc,fsync"; do
	set -- $way bs=1M count=$MIB status=none; what=$1; shift
	home() { there bash -c "MIB=$MIB; $(declare -f rate); blockdev --flushbufs /dev/vdb; rate dd ${*/DISK//dev/vdb}"; }
	far() { there blockdev --flushbufs /dev/vdb; rate dd ${*/DISK/$R/vdb}; }
	echo "$what of a disk: $(best far "$@") MB/s (budget: 90% of TCP or of its node); on its node $(best home "$@") MB/s"
done`}

func logTimes(t *testing.T, out string) {
	t.Helper()
	for line := range strings.Lines(out) {
		if said, is := strings.CutPrefix(strings.TrimSpace(line), "said: "); is {
			t.Log(said)
		}
	}
}

// TestIPCTimesKernelDevices measures remote devices with CUSE and nbd, on emulated machines.
func TestIPCTimesKernelDevices(t *testing.T) {
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: a measurement; SSI_BENCH=1 runs it")
	}
	m, _, _ := deviceMachines(t, []deviceScript{deviceTimes})
	logTimes(t, m.Must(m.First, "bash /srv/dev-times 10.55.0.100 32 400 | sed 's/^/said: /'"))
}

// TestIPCTimesDevices measures remote devices that are presented as regular files.
func TestIPCTimesDevices(t *testing.T) {
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: a measurement; SSI_BENCH=1 runs it")
	}
	c, _, _ := deviceLab(t, []deviceScript{deviceTimes})
	logTimes(t, c.Script(1, "bash /srv/dev-times 10.85.0.2 64 2000 | sed 's/^/said: /'"))
	// The console has neither the seccomp filter nor the clusterwide view.
	const open = "/srv/devices times /dev/null r open 50000"
	inside, outside := 1e9, 1e9
	for range 15 {
		var a, b float64
		_, _ = fmt.Sscan(c.Script(1, open)+" "+c.Must(1, "sh", "-c", open), &a, &b)
		inside, outside = min(inside, a), min(outside, b)
	}
	t.Logf("open and close of a device of the own node: %.3f µs; without ssi %.3f µs (budget: 3%% more for devfs)",
		inside, outside)
}
