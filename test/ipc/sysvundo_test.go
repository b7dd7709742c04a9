package ipc_test

import (
	"ssi/internal/api"
	"ssi/test/harness"
)

// sysvUndoAfterExec takes a semaphore with SEM_UNDO, executes a program on another node and gives it back there. Nothing
// is left to undo. If the two adjustments were applied separately, one would be clamped at each limit of the value.
func sysvUndoAfterExec(c *harness.Cluster) {
	c.Expect(nil, withSysV(`for home in 1, 2, 3:
    s = there(home, "call(\"semget\", 0, 3, 0o600)")
    semop(s, (0, 1, 0), (1, 1, 0), (2, 1, 0))
    if os.fork() == 0:
        semop(s, (0, -1, UNDO), (1, -1, UNDO), (2, -1, UNDO)), os.chdir("/srv")
        os.execvp("onnode", ["onnode", "2", sys.executable, "-BSc",
            f"from sysv import *; semop({s}, (0, 1, UNDO), (1, 1, UNDO), (0, -1, 0), (1, 32766, 0))"])
    os.wait(), until(lambda: values(s, 3)[2] == 1), print(values(s, 3))`)+"; ipcrm -a", `^(\(0, 32767, 1\)\n){3}$`)
}

// sysvUndoAfterSetuid checks that a process stays where leaving would release its semaphore.
func sysvUndoAfterSetuid(c *harness.Cluster) {
	c.Expect(nil, harness.DialogPrelude+"run onnode 2 "+withSysV(`s = call("semget", 0, 1, 0o604)
semop(s, (0, 1, UNDO)), Child(lambda: semop(s, (0, 1, 0), (0, -1, 0))).result(), os.setgroups([]), os.setgid(79), os.setuid(79)
for _ in sys.stdin: print(values(s, 1))`)+"; ask; migrate 3 $P 2>&1 | grep -o SEM_UNDO; ask; end; ipcrm -a",
		`^\(1,\)\nSEM_UNDO\n\(1,\)\nstatus 0\n$`)
	// A job and a saved process leave no surrogate on their home node either.
	c.Expect(nil, harness.DialogPrelude+"run "+withSysV(`s = call("semget", 0, 1, 0o604)
semop(s, (0, 1, UNDO)), os.setgroups([]), os.setgid(79), os.setuid(79)
for _ in sys.stdin: print(values(s, 1))`)+"; ask; ssi checkpoint -k $P /tmp/img 2>&1 | grep -o SEM_UNDO; ask; end",
		`^\(1,\)\nSEM_UNDO\n\(1,\)\nstatus 0\n$`)
	c.Expect(nil, "P=$(setsid -f "+withSysV(`s = call("semget", 0, 1, 0o604)
semop(s, (0, 1, UNDO)), os.setgroups([]), os.setgid(79), os.setuid(79), print(os.getpid()), os.dup2(2, 1)
import signal; signal.pause()`)+` </dev/null 2>/dev/null)
migrate -j 2 $P 2>&1 | grep -o SEM_UNDO; where_pid $P; kill $P; ipcrm -a`, "^SEM_UNDO\n1\n$")
}

// sysvFrozenNode checks that lists and counts wait instead of leaving out a node that does not answer.
func sysvFrozenNode(c *harness.Cluster) {
	s := c.Script(1, "ipcmk -S 1 | tr -dc 0-9")
	iod := c.Script(3, "localview pgrep -P 1 -xf 'ssi iod'")
	far := c.Script(3, "ipcmk -S 1 | tr -dc 0-9")
	c.Must(3, "kill", "-STOP", iod)
	c.StartJob(1, "count", withSysV(`print(call("semctl", `+s+`, 0, GETNCNT))`))
	c.StartJob(1, "list", "grep -cw "+far+" /proc/sysvipc/sem")
	c.Expect(nil, "timeout 4 cat /proc/sysvipc/msg || echo $?; cat /run/count /run/list", "^124\n$")
	c.Must(3, "kill", "-CONT", iod)
	c.ExpectEqual("waiters and sets", c.WaitJob(1, "count")+" "+c.WaitJob(1, "list"), "0 1")
	c.Script(1, "ipcrm -a")
}

// sysvUndoBeforeWait checks that a parent on the home of a set sees the adjustment applied as soon as wait(2) returns,
// even if the child's node is slow, the child is killed, or the parent's iod exits meanwhile.
func sysvUndoBeforeWait(c *harness.Cluster) {
	c.Expect(nil, withSysV(`s = call("semget", 0, 1, 0o600)
def iod(how, n="2"):
    subprocess.run(["onnode", "-n", n, "sh", "-c", f"kill -{how} $(localview pgrep -o -P 1 -xf ssi.iod)"])
for end, own in (signal.SIGTERM, "0"), (signal.SIGKILL, "0"), (signal.SIGKILL, "KILL"), (signal.SIGKILL, "TERM"):
    child = Child(lambda: (migrate(2), semop(s, (0, 1, UNDO)), time.sleep(999)))
    until(lambda: values(s, 1) == (1,)), iod("STOP")
    slow = Child(lambda: (time.sleep(0.3), iod(own, "1"), time.sleep(1.2), iod("CONT")))
    os.kill(child.pid, end), child.result(), print(values(s, 1)), slow.result()`)+"; ipcrm -a", `^(\(0,\)\n){4}$`)
}

// sysvSetDuringMove calls SETVAL when a process has given up its adjustments and iod has not taken them yet.
func sysvSetDuringMove(c *harness.Cluster) {
	c.Expect(nil, withSysV(`s, (r, w) = call("semget", 0, 2, 0o600), os.pipe()
iod = int(subprocess.check_output(["localview", "pgrep", "-P", "1", "-xf", "ssi iod"]))
def connections(): return open("/proc/net/unix").read().count("iod")
child = Child(lambda: (semop(s, (0, 1, UNDO), (1, 1, UNDO)), os.read(r, 1), os.close(r), os.close(w), migrate(2)))
until(lambda: values(s, 2) == (1, 1)), os.kill(iod, signal.SIGSTOP)
before = connections()
os.write(w, b"x"), until(lambda: connections() > before)
call("semctl", s, 0, SETVAL, 5), os.kill(iod, signal.SIGCONT)
child.result(), until(lambda: values(s, 2)[1] == 0), print(values(s, 2))`)+"; ipcrm -a", `^\(5, 0\)\n$`)
}

// sysvCrashDuringMove kills iod while it takes the adjustments of a process that leaves, and while it returns them.
func sysvCrashDuringMove(c *harness.Cluster) {
	c.Expect(nil, withSysV(`N = 150
def daemon(name): return int(subprocess.check_output(["localview", "pgrep", "-o", "-P", "1", "-xf", "ssi " + name]))
for returns in False, True:
    s = call("semget", 0, N + 2, 0o600)
    semop(s, *[(n, 5, 0) for n in range(N)])
    child = Child(lambda: (semop(s, *[(n, 1, UNDO) for n in range(N)]), returns and migrate(2), semop(s, (N, -1, 0)),
        migrate(1 if returns else 2), semop(s, (N + 1, 1, 0)), semop(s, (N, -1, 0))))
    def waits(): until(lambda: call("semctl", s, N, GETNCNT) == 1)
    def moving(): return call("semctl", s, N + 1, GETVAL) == 0  # a slow test can miss the transfer
    waits()
    iod, others = daemon("iod"), (os.getpid(), daemon("rexecd"))
    semop(s, (0, 1, 0), (0, -1, 0), (N, 1, 0))
    while returns and call("semctl", s, 0, GETPID) in others and moving(): pass
    while not os.path.exists(f"`+api.SysVUndo+`{child.pid}") and moving(): pass
    os.kill(iod, signal.SIGKILL), waits(), print(set(values(s, N + 2)[:N]))
    semop(s, (N, 1, 0)), child.result()
    until(lambda: not os.path.exists(f"`+api.SysVUndo+`{child.pid}") and values(s, N + 2)[N - 1] < 6)
    print(set(values(s, N + 2)[:N]))`)+"; ipcrm -a", `^(\{6\}\n\{5\}\n){2}$`)
}
