package survival_test

import (
	"testing"

	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestSemaphoreShares: a user who creates POSIX semaphores until that fails leaves some for another user and for root.
func TestSemaphoreShares(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 1, harness.WithProfile("lan"))
	c.Script(1, "touch /dev/shm/started")
	c.Must(1, "sh", "-c", "prlimit --nofile=1024: -p $(pgrep -P 1 -xf 'ssi iod')")
	c.ExpectEqual("three users", c.Script(1, `/usr/bin/python3 -c '
import errno, multiprocessing.synchronize, os
held = []
for uid in 5001, 5002, 0:
    before = len(held)
    os.seteuid(0), os.seteuid(uid)
    try:
        while True: held.append(multiprocessing.Lock())
    except OSError as e: print(len(held) - before > 8, errno.errorcode[e.errno])
print(os.listdir("/dev/shm"))'`), "True ENFILE\nTrue ENFILE\nTrue ENFILE\n['started']")
}

// TestCommandShares: a user who starts remote commands until that fails leaves room for another user and for root.
func TestCommandShares(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.Start(t, 2, harness.WithProfile("wan"))
	c.Expect(nil, `/usr/bin/python3 -c '
import subprocess as sp
def start(uid):
    p = sp.Popen(["onnode", "2", "sh", "-c", "echo ok; exec cat"], user=uid, stdin=sp.PIPE, stdout=sp.PIPE,
                 stderr=sp.STDOUT, text=True)
    started.append(p)
    return p.stdout.readline().strip()
started = []
while (answer := start(5001)) == "ok": pass
print(len(started) - 1, answer, start(5002), start(0), sep="\n")
for p in started: p.communicate()
print(start(5001))'`, "^270\n.*user 5001 has too many.*\nok\nok\nok\n$")
}

// TestConnectionShares: a user who connects to the node daemon until that fails leaves room for another user and for
// root.
func TestConnectionShares(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 1, harness.WithProfile("wan"))
	c.Expect(nil, `ulimit -n 4096; /usr/bin/python3 -c '
import os, socket
def served():
    held.append(s := socket.socket(socket.AF_UNIX))
    s.connect("/run/ssi/ssi.sock")
    try: s.send(b"{\"method\":\"org.varlink.service.GetInfo\"}\0"); return s.recv(1)
    except ConnectionError: return False
held = []
for uid, least in (5001, 1024), (5002, 200), (0, 96):
    before = len(held)
    os.seteuid(0), os.seteuid(uid)
    while served(): pass
    print(len(held) - before > least)'`, "^True\nTrue\nTrue\n$")
}

// TestLockWaiterShares: a user's waiters for locks on another node, each of which occupies a call to that node, leave
// room for another user and for root.
func TestLockWaiterShares(t *testing.T) {
	testkit.Long(t, "a thousand threads, which would starve parallel labs")
	c := harness.Start(t, 2, harness.WithProfile("wan"))
	c.Script(2, "touch /dev/shm/file")
	c.Expect(nil, `/usr/bin/python3 -uc '
import _thread, errno, fcntl, os, queue
fd, results = os.open("/dev/shm/file", os.O_RDWR), queue.SimpleQueue()
def lock(byte):
    try: fcntl.lockf(fd, fcntl.LOCK_EX, 1, byte); results.put("ok")
    except OSError as e: results.put(errno.errorcode[e.errno])
fcntl.lockf(fd, fcntl.LOCK_EX, 1)
full, tell = os.pipe()
if not os.fork():
    os.setuid(5001)
    for _ in range(1025): _thread.start_new_thread(lock, (0,))
    print(results.get(timeout=60)), os.close(tell)
    print({results.get() for _ in range(1024)}), os._exit(0)
os.close(tell), os.read(full, 1)
for uid in 5002, 0: os.seteuid(uid), lock(1), print(results.get())
os.close(fd), os.wait()'`, `^ENOLCK\nok\nok\n\{'ok'\}\n$`)
}

// TestMappingShares: a user who attaches another node's segment until that fails leaves room for another user and for
// root.
func TestMappingShares(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 2, "sysv.py")
	segment := c.Script(2, ipcScript(`print(call("shmget", 0, 4096, 0o666))`))
	c.Must(1, "localview", "sh", "-c", `prlimit --nofile=1024: --pid $(pgrep -P 1 -xf "ssi iod")`) // for 128 mappings
	c.Expect(nil, ipcScript("segment = "+segment+`
libc.shmat.restype = ctypes.c_long
for uid in 5001, 5002, 0:
    os.setresuid(0, 0, 0), os.setresuid(uid, uid, 0)
    count = 0
    while isinstance(result := call("shmat", segment, None, 0), int): count += 1
    print(count >= 8, result)`), `^(True ENOMEM\n){3}$`)
}
