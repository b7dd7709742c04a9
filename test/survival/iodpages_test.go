package survival_test

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestIODPages counts in a segment and a /dev/shm file from three nodes while iod is killed on each. Every node also
// has pages that only it has written. sem_post(3) serves as an atomic increment, and children do every fourth.
func TestIODPages(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.StartOneRoot(t, 3, "sysv.py")
	c.Script(2, "truncate -s 8M /dev/shm/counters")
	attach := `import mmap
libc.shmat.restype, M = ctypes.c_long, 2 << 20
file = mmap.mmap(os.open("/dev/shm/counters", os.O_RDWR), 0)
bases = call("shmat", ` + c.Script(1, "ipcmk -M 8M | tr -dc 0-9") + `, 0, 0), ctypes.addressof(ctypes.c_char.from_buffer(file))
counters = [base + page * 4096 for base in bases for page in (0, 2, 4, 6)]
`
	nodes := []id.Node{1, 2, 3}
	for _, n := range nodes {
		c.StartJob(n, "count", ipcScript(attach+"node = "+n.String()+`
for base in bases: ctypes.memset(base + node * M, node, M)
def step(n):
    def count(): [call("sem_post", at) for at in counters]
    assert (count() if n % 4 else Child(count).result()) is None
    time.sleep(0.001)`+repeatStep)+" count || echo failed")
	}
	steps := killUnderLoad(c, nodes, []string{"count"}, slices.Repeat([]id.Node{3, 1, 2}, harness.Rounds(2, 8))...)
	c.KillDaemon(3, "iod") // while it returns its pages
	c.ExpectEqual("the counters, and whether the other pages are intact",
		c.Script(3, ipcScript(attach+`print({ctypes.c_int.from_address(at).value for at in counters},
    {ctypes.string_at(base + n * M, M) == bytes([n]) * M for base in bases for n in (1, 2, 3)})`)),
		fmt.Sprintf("{%d} {True}", steps))
}

// TestIODDetach kills iod when shmdt(2) has removed the mapping and waits for the segment's home node.
func TestIODDetach(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 2, "sysv.py")
	c.Expect(nil, ipcScript(signalIOD+`libc.shmat.restype = ctypes.c_long
at = call("shmat", there(2, "call(\"shmget\", 0, 4096, 0o600)"), 0, 0)
ctypes.memset(at, 7, 1), iod("STOP")
child = Child(lambda: (call("shmdt", at), call("shmdt", at)))
until(lambda: f"{at:x}-" not in open(f"/proc/{child.pid}/maps").read())
iod("KILL", 1), iod("CONT"), print(child.result(), ctypes.string_at(at, 1)[0])`), `^\(0, 'EINVAL'\) 7\n$`)
}

// TestIODDetachStale leaves the marker of a shmdt(2) that was answered just before iod was killed. A later call with
// the same address must still detach.
func TestIODDetachStale(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 2, "sysv.py")
	c.Expect(nil, ipcScript(signalIOD+`libc.shmat.restype = ctypes.c_long
at = call("shmat", call("shmget", 0, 4096, 0o600), 0, 0)
marker = f"/run/ssi/shmdt.{os.getpid()}-{at:x}"
open(marker, "w").close(), iod("KILL", 1)
print(call("shmdt", at), "/SYSV" in open("/proc/self/maps").read(), os.path.exists(marker))`), `^0 False False\n$`)
}

// TestIODAttach checks that a shmat(2) in progress makes exactly one mapping if iod is killed.
func TestIODAttach(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 2, "sysv.py")
	segment := c.Script(2, "ipcmk -M 12K | tr -dc 0-9")
	jobs := map[string]string{"anywhere": "0", "fixed": "1 << 40", "low": "1 << 32"}
	for name, address := range jobs {
		c.StartJob(1, name, ipcScript(`libc.shmat.restype = ctypes.c_long
call("shmat", `+segment+`, 0, 0)
def mappings(): return [line for line in open("/proc/self/maps") if line.split()[1][3] == "s"]
before = mappings()
def step(n):
    at = call("shmat", `+segment+`, `+address+`, 0)
    assert isinstance(at, int), at
    ctypes.memset(at, 1, 1), call("munmap", at, 12 << 10)
    assert mappings() == before, mappings()`+repeatStep)+" "+name+" || echo failed")
	}
	nodes := []id.Node{1}
	killUnderLoad(c, nodes, slices.Collect(maps.Keys(jobs)), slices.Repeat(nodes, harness.Rounds(4, 16))...)
}

// TestIODMigration kills iod when a process has migrated with a segment that its new node has not joined yet. A child
// in vfork(2) delays the join, because its parent cannot be stopped.
func TestIODMigration(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 2, "sysv.py")
	for _, node := range []string{"1", "2"} {
		c.Expect(nil, ipcScript(signalIOD+`libc.shmat.restype = ctypes.c_long
def attach():
    global at
    at = call("shmat", segment, 0, 0)
def spawn(): os.posix_spawn("/bin/true", ["true"], {}, file_actions=[(os.POSIX_SPAWN_OPEN, 9, "/run/gate", 0, 0)])
def read():
    signal.pthread_sigmask(signal.SIG_BLOCK, [10]), attach(), ctypes.memset(at, 7, 1), signal.sigwait([10])
    return ctypes.string_at(at, 1)[0]
segment = call("shmget", 0, 4096, 0o600)
os.mkfifo("/run/gate")
reader, slow = Child(read), Child(lambda: (attach(), spawn()))
in_call(slow.pid, 56, 435), in_call(reader.pid, 128), call("shmctl", segment, 0, 0)
subprocess.run(["migrate", "2", str(reader.pid)], check=True, stdout=subprocess.DEVNULL)
iod("KILL", `+node+`), open("/run/gate", "w").close(), os.unlink("/run/gate")
os.kill(reader.pid, 10), print(reader.result())`), `^7\n$`)
	}
}
