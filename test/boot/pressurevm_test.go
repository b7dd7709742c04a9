package boot_test

import (
	"fmt"
	"testing"

	"ssi/internal/config"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// exhaustMemory writes a CFS file while another process grows until the kernel kills it. Once memory is short, the
// process grows slowly for two minutes.
const exhaustMemory = `#!/usr/bin/python3
import ctypes, mmap, os, time
pid = os.fork()
if not pid:
    assert ctypes.CDLL(None).mlockall(1) == 0  # or it stops growing while it reloads its own code
    held, hurry = [], float("inf")
    while True:
        held.append(b"x" * (1 << 20 if time.time() < hurry else 64 << 20))
        info = dict(line.split()[:2] for line in open("/proc/meminfo"))
        if int(info["MemAvailable:"]) < 16 << 10:
            hurry = min(hurry, time.time() + 120)
            time.sleep(0.2)
with open("/srv/dirty", "w+b") as f:
    f.truncate(16 << 20)
    pages, n = mmap.mmap(f.fileno(), 0), 0
    while not (ended := os.waitpid(pid, os.WNOHANG))[0]:
        pages[n * 4096 % len(pages)] = 1
        n += 1
        time.sleep(0.005)
    pages.flush()
    assert f.read().count(1) == min(n, 4096)
print("signal", ended[1])
`

// daemonPIDs prints the PIDs of a node's daemons on one line.
const daemonPIDs = `ssi localview pgrep -d, -f '^ssi (node|cfsd?|iod|rexecd|mount)$'`

// TestMachinesMemoryPressure exhausts the memory of a CFS server with swap, and of a diskless client. The kernel must
// kill only the guilty process, and must not page out the daemon that renews the node's lease.
func TestMachinesMemoryPressure(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	m, disk := harness.NewSite(t, harness.Site{Root: config.RootCFS, Python: true, Direct: true, Count: 2, Voters: 1,
		Files: map[string]string{"usr/local/bin/exhaust": exhaustMemory}})
	m.First = m.StartInstalled("first", 1, disk, func(s *vm.Spec) { s.Disks = append(s.Disks, harness.EmptyDisk(t)) })
	m.Must(m.First, "dmesg -n 1; mkswap /dev/vdb && swapon /dev/vdb")
	m.InitClusterInCFS()
	m.DirectNode(2).Start()
	m.WaitOutput(m.First, harness.SlowPoll+"ssi onnode 2 "+harness.RootTypeCommand, "fuse.cfs")
	m.Must(m.First, "mkfifo /run/in; setsid -f ssi onnode 2 head -n 1 <>/run/in >/run/out")
	for n := 1; n <= 2; n++ {
		on := fmt.Sprintf("ssi onnode %d ", n)
		before := m.LastLine(m.First, on+daemonPIDs)
		m.ExpectLine(m.First, on+"exhaust", "signal 9")
		m.ExpectLine(m.First, on+daemonPIDs, before)
		m.ExpectLine(m.First, on+"dmesg | grep -c 'Killed process'", "1")
	}
	m.ExpectLine(m.First, "ssi localview sh -c 'echo $(grep VmSwap /proc/$(pgrep -xf ssi.node)/status)'", "VmSwap: 0 kB")
	m.Must(m.First, "echo survived >/run/in")
	m.WaitOutput(m.First, "cat /run/out", "survived")
}
