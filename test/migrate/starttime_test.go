package migrate_test

import (
	"testing"

	"ssi/test/harness"
)

// startWatcher has a child, and answers each line with "same" if neither start time has changed. For "hold" it keeps
// its stat open, and prints whether reading that again shows more CPU time. For "many" it reads it in several threads.
const startWatcher = `run python3 -uc 'import concurrent.futures, os, subprocess, sys, time
os.closerange(3, 10) # a checkpoint refuses the shared trace of the shell
fields = lambda text: text.rsplit(b")", 1)[1].split()
start = lambda name: fields(open(f"/proc/{name}/stat", "rb").read())[19]
child = subprocess.Popen(sys.argv[1:], stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
starts = lambda: [start(name) for name in ("self", os.getpid(), child.pid)]
first = starts()
for line in sys.stdin:
    if line == "child\n":
        print(child.pid)
    elif line == "many\n":
        with concurrent.futures.ThreadPoolExecutor(10) as pool:
            print(set(pool.map(start, ["self", os.getpid()] * 100)) == {first[0]})
    elif line == "hold\n":
        held = open("/proc/self/stat", "rb", 0)
        used = lambda text: sum(map(int, fields(text)[11:13]))
        before, until = used(held.read()), time.process_time() + 0.05
        while time.process_time() < until: pass
        print(used(os.pread(held.fileno(), 4096, 0)) > before, held.seek(0), used(held.read()) > before)
        starts()
    else:
        print("same" if starts() == first else f"{first} became {starts()}")
child.kill()' `

// TestStartTime: the start time in /proc/PID/stat never changes. The JVM and psutil take a process with another start
// time for a new one, and do not signal it.
func TestStartTime(t *testing.T) {
	t.Parallel()
	c := startPatient(t, 3)
	const begin = harness.DialogPrelude + startWatcher + "sleep 600; C=$(ask child)\n"
	c.Subtest("parent and child", func(c *harness.Cluster) {
		c.Expect(nil, begin+`for move in "2 $C" "2 $P" "3 $C" "1 $C" "3 $P" "1 $P"; do
	migrate $move >/dev/null; ask
done; end`, "^(same\n){6}status 0\n$")
	})
	c.Subtest("onnode", func(c *harness.Cluster) {
		c.Expect(nil, harness.DialogPrelude+startWatcher+`sh -c 'sleep 0.1; exec onnode 2 sleep 600'; C=$(ask child)
until [ "$(where_pid $C)" = 2 ]; do sleep 0.01; done; asleep $C
ask; for n in 3 1; do migrate $n $C >/dev/null; ask; done; end`, "^(same\n){3}status 0\n$")
	})
	c.Subtest("open file", func(c *harness.Cluster) {
		c.Expect(nil, begin+`migrate 2 $P >/dev/null; ask hold; migrate 3 $P >/dev/null; ask; ask hold; end`,
			"^True 0 True\nsame\nTrue 0 True\nstatus 0\n$")
	})
	c.Subtest("several readers", func(c *harness.Cluster) {
		c.Expect(nil, begin+`migrate 2 $P >/dev/null; ask many; end`, "^True\nstatus 0\n$")
	})
	c.Subtest("checkpoint", func(c *harness.Cluster) {
		c.Expect(nil, begin+`ssi checkpoint --job -k $P img; wait $P 2>/dev/null; run ssi restart img; ask; end`,
			"^same\nstatus 0\n$")
	})
}

// TestStartTimeAfterCrash: an open stat of a migrated process stays correct when the mount daemon is restarted.
func TestStartTimeAfterCrash(t *testing.T) {
	t.Parallel()
	c := startPatient(t, 2)
	c.StartJob(1, "reader", `python3 -uc 'import os, time
start = lambda text: text.rsplit(b")", 1)[1].split()[19]
first = start(open("/proc/self/stat", "rb").read())
time.sleep(0.05) # so that the kernel of node 2 has another start time
open(f"/proc/{os.getpid()}/goto", "w").write("2")
while open("/proc/self/where").read() != "2\n": time.sleep(0.01)
whole, partial = (open("/proc/self/stat", "rb", 0) for _ in range(2))
head = partial.read(5)
print("open")
while not os.path.exists("/srv/crashed"): time.sleep(0.01)
texts = whole.read(), head + partial.read(), os.pread(whole.fileno(), 4096, 0), open("/proc/self/stat", "rb").read()
print([start(text) == first and len(text.split()) for text in texts])'`)
	c.WaitOutput(1, "cat /run/reader", "open")
	c.KillDaemon(2, "mount")
	c.Script(2, "touch /srv/crashed")
	if got := c.WaitJob(1, "reader"); got != "open\n[52, 52, 52, 52]" {
		t.Errorf("the reader prints %q", got)
	}
}
