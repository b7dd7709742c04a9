package survival_test

import (
	"testing"

	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestKilledAtStep kills a daemon at exact points of operations on shared memory and semaphores.
func TestKilledAtStep(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	for name, test := range map[string]func(*harness.Cluster){
		"fork":     killedInFork,
		"shmat":    killedInAttach,
		"undo":     killedInUndoTransfer,
		"last-pid": killedWithLastUsers,
	} {
		t.Run(name, func(t *testing.T) { test(harness.StartOneRoot(t, 2, "sysv.py", "stepper.py")) })
	}
}

const stepPrelude = `from stepper import stepping
libc.shmat.restype = ctypes.c_long
`

// killedInFork kills iod when it has just received the userfaultfd of a child, which then reads a remote page. The
// first rescuer is killed beforehand.
func killedInFork(c *harness.Cluster) {
	segment := c.Script(2, ipcScript(stepPrelude+`m = call("shmget", 0, 8192, 0o600)
ctypes.memset(call("shmat", m, 0, 0), 7, 8192), print(m)`))
	c.Expect(nil, ipcScript(stepPrelude+`at = call("shmat", `+segment+`, 0, 0)
def rescuers(): return subprocess.getoutput("localview pgrep -x ssi-rescuer").split()
ctypes.string_at(at, 1), until(rescuers), os.kill(int(*rescuers()), 9), until(lambda: not rescuers())
ctypes.memset(at, 1, 1), until(rescuers), print(open(f"/proc/{int(*rescuers())}/cmdline").read() or "unnamed")
killed = stepping("iod", """d.until(lambda: open("/run/ssi/dsm.event", "rb").read()[32] == 0x13), d.kill()""")
print(Child(lambda: ctypes.string_at(at + 4096, 1)[0]).result()), killed()`), `^unnamed\n7\n$`)
}

// killedInAttach kills iod when a process with two threads has a temporary descriptor or an incomplete mapping.
func killedInAttach(c *harness.Cluster) {
	c.Script(2, "truncate -s 4K /dev/shm/file")
	c.Expect(nil, ipcScript(stepPrelude+`m, fd = there(2, "call(\"shmget\", 0, 4096, 0o600)"), os.open("/dev/shm/file", os.O_RDWR)
libc.mmap.restype, me, done = ctypes.c_long, f"/proc/{os.getpid()}", threading.Event()
other = threading.Thread(target=done.wait, daemon=True)
other.start()
def state(): return open("/proc/self/maps").read(), os.listdir("/proc/self/fd"), signal.pthread_sigmask(0, [])
descriptors, mapping = f"len(os.listdir(\"{me}/fd\"))", f"open(\"{me}/maps\").read().count(\"---s\")"
for count, more, attach in (descriptors, 2, ("shmat", m, 0, 0)), (mapping, 1, ("mmap", 0, 4096, 0, 1, fd, 0)):
    killed = stepping("iod", f"d.until(lambda: {count} >= {eval(count) + more}), d.kill()")
    before = state()
    print(call("munmap", call(*attach), 4096), state() == before), killed()
done.set(), other.join()`), `^(0 True\n){2}$`)
}

// killedInUndoTransfer kills rexecd while it moves the adjustment of a process that has taken 5 of 20. The semaphore
// is set to 9 before that, or the process is killed too.
func killedInUndoTransfer(c *harness.Cluster) {
	c.Expect(nil, ipcScript(stepPrelude+`SET, KILL = "call(\"semctl\", s, 0, SETVAL, 9)", "os.kill(pid, 9)"
for route, before, user, after in (([2], SET, "helper", ""), ([2, 1], SET, "process", ""),
        ([2], "", "helper", KILL), ([2], "", "process", KILL)):
    s = call("semget", 0, 2, 0o600)
    semop(s, (0, 20, 0))
    child = Child(lambda: (semop(s, (0, -5, UNDO)), semop(s, (1, -1, 0))))
    def move(node): subprocess.run(["migrate", str(node), str(child.pid)], capture_output=True)
    until(lambda: call("semctl", s, 1, GETNCNT) == 1), [move(node) for node in route[:-1]], there(2, "0")
    killed = stepping("rexecd", f"""s, pid = {s}, {child.pid}
def user(): return {{pid: "process", os.getpid(): "test"}}.get(call("semctl", s, 0, GETPID), "helper")
d.until(lambda: d.writes("BeginUndo")), semop(s, (0, 1, 0), (0, -1, 0)), {before}
d.until(lambda: user() == "{user}"), d.kill(), {after}""")
    move(route[-1]), killed(), semop(s, (1, 1, 0)), os.waitpid(child.pid, 0), os.close(child.out)
    until(lambda: not os.path.exists(f"/run/ssi/sysv.undo.{child.pid}"))
    print(there(2, f"call(\"semctl\", {s}, 0, GETVAL)"))`), `^9\n9\n20\nEINVAL\n$`)
}

// killedWithLastUsers checks GETPID, msg_lspid and msg_lrpid for calls that ended before iod died, or as it did.
func killedWithLastUsers(c *harness.Cluster) {
	c.Expect(nil, ipcScript(signalIOD+`s, q = there(2, "call(\"semget\", 0, 3, 0o600), call(\"msgget\", 0, 0o600)")
call("semctl", s, 0, SETALL, bytes(6)), send(q, 1, b"")
early = Child(lambda: (semop(s, (1, 1, 0)), receive(q)))
early.result()
late, b = Child(lambda: semop(s, (2, -1, 0))), ctypes.create_string_buffer(120)
until(lambda: call("semctl", s, 2, GETNCNT) == 1)
iod("STOP"), there(2, f"semop({s}, (2, 1, 0))"), iod("KILL"), late.result(), call("msgctl", q, STAT, b)
names, pids = {os.getpid(): "main", early.pid: "early", late.pid: "late"}, f"[call(\"semctl\", {s}, n, GETPID) for n in range(3)]"
for all in eval(pids), there(2, pids), struct.unpack_from("2i", b, 96): print(*map(names.get, all))`),
		`^(main early late\n){2}main early\n$`)
}
