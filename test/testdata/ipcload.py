"""ipcload.py ROLE: uses IPC objects and a device of node 2 in loops, and tolerates no error. ROLE is server or client.

Each of the client's 8 flows creates a file in /run/flows after a round, and runs until /run/enough exists."""
import fcntl, itertools, tty
from sysv import *

KEY, libc.shmat.restype = 4711, ctypes.c_long
if sys.argv[1] == "client": until(lambda: os.path.exists("/dev/shm/terminal"))
sems, msgs, segment = call("semget", KEY, 2, 0o1600), call("msgget", KEY, 0o1600), call("shmget", KEY, 4096, 0o1600)
mq, buffer = call("mq_open", b"/load", os.O_RDWR | os.O_CREAT, 0o600, None), ctypes.create_string_buffer(8192)
log, locked = [os.open("/dev/shm/" + name, os.O_RDWR | os.O_CREAT | os.O_APPEND) for name in ("log", "locked")]
if sys.argv[1] == "server":
    master, slave = os.openpty()
    tty.setraw(slave), os.write(locked, os.ttyname(slave).encode()), open("/dev/shm/terminal", "w").close()
    while (text := os.read(master, 1)) != b".": os.write(master, text)
    sys.exit()


def equal(got, want): assert got == want, (got, want)
def semaphores(n): equal((semop(sems, (1, 1, UNDO)), values(sems, 2), semop(sems, (1, -1, UNDO))), (0, (1, 1), 0))
def messages(n): equal((send(msgs, n, b"x"), receive(msgs)), (0, (n, b"x")))
def queue(n): equal((call("mq_send", mq, buffer, n % 99, 0), call("mq_receive", mq, buffer, 8192, None)), (0, n % 99))
def appends(n): equal((os.write(log, b"x"), os.fstat(log).st_size), (1, n))
def device(n): equal((os.write(terminal, b"%d" % (n % 9)), os.read(terminal, 9)), (1, b"%d" % (n % 9)))
def names(n): os.link("/dev/shm/terminal", "/dev/shm/a"), os.rename("/dev/shm/a", "/dev/shm/b"), os.unlink("/dev/shm/b")


def locks(n):
    with open("/dev/shm/locked") as f: equal(call("flock", f.fileno(), fcntl.LOCK_EX | fcntl.LOCK_NB), "EAGAIN")


def pages(n, at=1 << 40):
    equal(call("shmat", segment, at, 0), at)
    ctypes.c_int.from_address(at).value += 1
    equal((ctypes.c_int.from_address(at).value, call("shmdt", at)), (n, 0))


terminal = os.open("/cluster/node2" + os.read(locked, 99).decode(), os.O_RDWR | os.O_NOCTTY)
semop(sems, (0, 1, UNDO)), fcntl.flock(locked, fcntl.LOCK_EX)
flows = semaphores, messages, queue, appends, device, names, locks, pages
for flow in flows:
    if os.fork() == 0:
        for n in itertools.takewhile(lambda _: not os.path.exists("/run/enough"), itertools.count(1)):
            flow(n), open("/run/flows/" + flow.__name__, "w").close()
        sys.exit()
for _ in flows: equal(os.wait()[1], 0)
os.write(terminal, b".")
