# sysv.py NODE uses semaphores and message queues created on a node, and prints the result of each step. The output is
# the same for every node and on plain Linux, for which NODE is "-". Other scripts import this one.
import contextlib, ctypes, errno, os, signal, struct, subprocess, sys, threading, time

libc = ctypes.CDLL(None, use_errno=True)
CREAT, EXCL, NOWAIT, UNDO, NOERROR, EXCEPT, COPY = 0o1000, 0o2000, 0o4000, 0x1000, 0o10000, 0o20000, 0o40000
RMID, SET, STAT = 0, 1, 2
GETPID, GETVAL, GETALL, GETNCNT, GETZCNT, SETVAL, SETALL = range(11, 18)
BAD = ctypes.c_void_p(8)


def call(name, *args):
    r = getattr(libc, name)(*[ctypes.c_long(a) if isinstance(a, int) else a for a in args])
    return errno.errorcode[ctypes.get_errno()] if r < 0 else r


def there(node, expression):
    """The value of an expression on a node."""
    script = f"import sys; sys.path[:0] = [{os.path.dirname(os.path.abspath(__file__))!r}]; from sysv import *; print(repr(({expression})))"
    return eval(subprocess.check_output(([] if node == "-" else ["onnode", str(node)]) + [sys.executable, "-BSc", script]))


def ops(*all):
    return b"".join(struct.pack("Hhh", *one) for one in all), len(all)


def semop(s, *all):
    return call("semop", s, *ops(*all))


def values(s, n):
    b = ctypes.create_string_buffer(2 * n)
    return call("semctl", s, 0, GETALL, b) or struct.unpack(f"{n}H", b.raw)


def send(q, kind, text, flags=0):
    return call("msgsnd", q, struct.pack("q", kind) + text, len(text), flags)


def receive(q, room=100, kind=0, flags=0):
    b = ctypes.create_string_buffer(8 + room)
    n = call("msgrcv", q, b, room, kind, flags)
    return n if isinstance(n, str) else (struct.unpack("q", b.raw[:8])[0], b.raw[8:8 + n])


def until(holds):
    while not holds():
        time.sleep(0.002)


def in_call(pid, *numbers):
    def now():
        with contextlib.suppress(OSError, IndexError):  # it has not arrived
            return open(f"/proc/{pid}/syscall").read().split()[0]

    until(lambda: now() in map(str, numbers))


class Child:
    """Calls a function in another process; result() waits for its value."""

    def __init__(self, f):
        r, w = os.pipe()
        if (pid := os.fork()) == 0:
            os.close(r)
            os.write(w, repr(f()).encode())
            os._exit(0)
        os.close(w)
        self.pid, self.out = pid, r

    def result(self):
        os.waitpid(self.pid, 0)
        with os.fdopen(self.out) as out:
            return eval(out.read() or "'killed'")


def migrate(node):
    assert libc.syscall(0x5506, node) == 0


def leave(node):
    """Moves to another node than this one, and than that of the objects."""
    if node != "-":
        migrate(3)


def stranger(f):
    return Child(lambda: os.setgroups([]) or os.setgid(4711) or os.setuid(4711) or f()).result()


def semaphores(node):
    key = 0x5500 + os.getpid()
    s = there(node, f"call('semget', {key}, 3, CREAT | 0o640)")
    yield "keys", call("semget", key, 0, 0) == s, call("semget", key, 2, CREAT) == s, call("semget", key, 3, CREAT | EXCL), \
        call("semget", key, 4, 0), call("semget", key + 1, 1, 0)
    yield "values", call("semctl", s, 0, SETALL, struct.pack("3H", 1, 2, 3)), call("semctl", s, 2, SETVAL, 7), values(s, 3), \
        call("semctl", s, 1, GETVAL), call("semctl", s, 1, GETPID) == os.getpid()
    yield "all or nothing", semop(s, (0, -1, 0), (1, -3, NOWAIT)), semop(s, (0, -1, 0), (1, -2, 0)), values(s, 3)
    b = ctypes.create_string_buffer(104)
    yield "stat", call("semctl", s, 0, STAT, b), struct.unpack_from("i4II", b.raw)[0] == key, \
        struct.unpack_from("4II", b.raw, 4), struct.unpack_from("Q", b.raw, 80)
    yield "by index", [s in [call("semctl", index, 0, 18, b) for index in range(call("semctl", 0, 0, info, b) + 1)] for info in (3, 19)]
    call("semctl", s, 0, STAT, b)
    yield "bad", semop(s), semop(s, (3, 1, 0)), semop(s, (2, 32767, 0)), semop(s, *[(0, 0, 0)] * 501), call("semop", s, BAD, 1), \
        call("semop", s, BAD, 1 << 20), call("semctl", s, 0, 99), call("semctl", s, 9, GETVAL), call("semctl", s, 0, SETVAL, -1), \
        [call("semctl", s, 0, command, BAD) for command in (STAT, SET, GETALL, SETALL)], \
        call("semtimedop", s, *ops((0, -1, 0)), BAD), call("semtimedop", s, *ops((0, -1, 0)), struct.pack("qq", 0, 10**9))
    yield "no such", [(semop(i, (0, 1, 0)), call("semctl", i, 0, GETVAL)) for i in (s ^ 1 << 15, s + 1000, 99 << 24, -1)]
    yield "stranger", stranger(lambda: (call("semget", key, 0, 0o400), semop(s, (0, 1, 0)), values(s, 3), call("semctl", s, 0, RMID)))
    struct.pack_into("I", b, 4, 4711)
    yield "given away", call("semctl", s, 0, SET, b), stranger(lambda: (semop(s, (0, 1, 0), (0, -1, 0)), values(s, 3)))
    began = time.monotonic()
    yield "time", call("semtimedop", s, *ops((0, -1, 0)), struct.pack("qq", 0, 30 * 10**6)), time.monotonic() - began >= 0.03, \
        call("semtimedop", s, *ops((0, -1, 0)), bytes(16)), call("semtimedop", s, *ops((0, 0, 0)), bytes(16))

    def waiter(f, n=1):
        child = Child(f)
        until(lambda: call("semctl", s, 0, GETNCNT) == n)
        return child

    first, second = waiter(lambda: semop(s, (0, -1, 0))), waiter(lambda: semop(s, (0, -1, 0)), 2)
    yield "in turn", there(node, f"semop({s}, (0, 1, 0))"), first.result(), call("semctl", s, 0, GETPID) == first.pid, \
        there(node, f"call('semctl', {s}, 0, GETPID)") == first.pid, semop(s, (0, 1, 0)), second.result()
    for sig in signal.SIGUSR1, signal.SIGKILL:
        child = waiter(lambda: signal.signal(signal.SIGUSR1, lambda *_: 0) or semop(s, (0, -1, 0)))
        os.kill(child.pid, sig)
        yield "signal", child.result(), until(lambda: call("semctl", s, 0, GETNCNT) == 0), values(s, 3)
    for elsewhere in False, True, False:  # waiters are counted, and a dead waiter takes nothing
        child = Child(lambda: elsewhere and leave(node) or semop(s, (0, -1, 0)))
        there(3, f"in_call({child.pid}, 65, 220)") if elsewhere and node != "-" else in_call(child.pid, 65, 220)
        yield "asleep, killed", call("semctl", s, 0, GETNCNT), os.kill(child.pid, signal.SIGKILL), child.result(), \
            semop(s, (0, 1, 0)), semop(s, (0, -1, NOWAIT))
    child = waiter(lambda: signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1]) or semop(s, (0, -1, 0)))
    os.kill(child.pid, signal.SIGUSR1), os.kill(child.pid, signal.SIGWINCH), time.sleep(0.05)
    yield "blocked signal", semop(s, (0, 1, 0)), child.result()
    for _ in range(20):
        assert Child(lambda: semop(s, (2, -5, UNDO)) or values(s, 3)).result() == (0, 0, 2) and values(s, 3) == (0, 0, 7)
    child = waiter(lambda: semop(s, (2, -5, UNDO)) or semop(s, (0, -1, UNDO)))
    os.kill(child.pid, signal.SIGKILL)
    yield "undo when killed", child.result(), values(s, 3)
    yield "no undo after SETVAL", Child(lambda: semop(s, (2, -5, UNDO)) or call("semctl", s, 2, SETVAL, 1)).result(), values(s, 3)

    def threads():  # what one takes, another gives back
        takers = [threading.Thread(target=semop, args=(s, (0, -1, UNDO))) for _ in range(3)]
        [t.start() for t in takers]
        until(lambda: call("semctl", s, 0, GETNCNT) > 0)
        [semop(s, (0, 1, UNDO)) for _ in takers]
        return [t.join() for t in takers], values(s, 3)

    yield "threads", Child(threads).result(), values(s, 3)
    child = waiter(lambda: semop(s, (0, -1, 0)))
    yield "removed", call("semctl", s, 0, RMID), child.result(), semop(s, (0, 1, 0)), call("semget", key, 0, 0)


def queues(node):
    q = there(node, "call('msgget', 0, 0o600)")
    yield "send", [send(q, kind, b"m%d" % kind) for kind in (3, 1, 2, 1)], send(q, 5, b""), send(q, 6, bytes(range(256)) * 32)
    b = ctypes.create_string_buffer(120)
    yield "stat", call("msgctl", q, STAT, b), struct.unpack_from("3Q", b.raw, 72), struct.unpack_from("2i", b.raw, 96) == (os.getpid(), 0)
    yield "receive", receive(q, 100, 1, COPY | NOWAIT), receive(q, 100, 0, COPY), receive(q, kind=2), receive(q, kind=-2), \
        receive(q, kind=3, flags=EXCEPT), receive(q, 1), receive(q, 1, flags=NOERROR), receive(q), \
        receive(q, 1 << 24) == (6, bytes(range(256)) * 32), receive(q, flags=NOWAIT)
    yield "bad", send(q, 0, b""), send(q, 1, bytes(8193)), call("msgsnd", q, bytes(8), -1, 0), call("msgsnd", q, BAD, 1, 0), \
        call("msgrcv", q, b, -1, 0, 0), send(q, 1, b"lost"), call("msgrcv", q, BAD, 9, 0, 0), send(99 << 24, 1, b""), \
        call("msgctl", q, 99, b), stranger(lambda: (send(q, 1, b""), receive(q), call("msgctl", q, STAT, b), call("msgctl", q, RMID, 0)))
    yield "full", send(q, 1, bytes(8192)), send(q, 1, bytes(8192)), send(q, 1, b"x", NOWAIT)
    child = Child(lambda: send(q, 2, b"late"))
    in_call(child.pid, 69)
    yield "room", len(receive(q, 8192)[1]), child.result(), receive(q, kind=2), len(receive(q, 8192)[1])
    child = Child(lambda: receive(q))
    in_call(child.pid, 70), os.kill(child.pid, signal.SIGSTOP), os.waitpid(child.pid, os.WUNTRACED), send(q, 1, b"for the parent")
    yield "stopped", receive(q), os.kill(child.pid, signal.SIGCONT), send(q, 1, b"after the stop"), child.result()

    def interrupted():  # nothing is lost, or comes twice
        signal.signal(signal.SIGALRM, lambda *_: 0), signal.setitimer(signal.ITIMER_REAL, 0.003, 0.003)
        got = []
        while len(got) < 60:
            if (message := receive(q)) != "EINTR":
                got.append(message[0])
        return got

    child = Child(interrupted)
    there(node, f"[(send({q}, n, b''), time.sleep(n % 12 / 1000)) for n in range(1, 61)]")
    yield "interrupted", child.result() == list(range(1, 61))
    child = Child(lambda: receive(q))
    in_call(child.pid, 70)
    yield "removed", call("msgctl", q, RMID, 0), child.result() in ("EIDRM", "EINVAL"), send(q, 1, b"")


def segments(node):
    key = 0x5500 + os.getpid()
    m, b = there(node, f"call('shmget', {key}, 10000, CREAT | 0o600)"), ctypes.create_string_buffer(112)
    yield "keys", call("shmget", key, 0, 0) == m, call("shmget", key, 10001, 0), stranger(lambda: call("shmget", key, 0, 0o600)), \
        call("shmget", 0, 1 << 62, 0o600), call("shmget", 0, 0, 0o600)
    yield "stat", call("shmctl", m, STAT, b), struct.unpack_from("Q", b.raw, 48), call("shmctl", m, 11, 0), call("shmctl", m, 12, 0)
    libc.shmat.restype = ctypes.c_long
    at = call("shmat", m, 0, 0)
    yield "attached", call("shmctl", m, STAT, b), struct.unpack_from("iQ", b.raw, 84)[0] == os.getpid(), struct.unpack_from("Q", b.raw, 88), \
        [line.split()[6] for line in open("/proc/sysvipc/shm") if str(m) in line.split()]
    q = there(node, "call('msgget', 0, 0o600)")
    yield "as a buffer", send(q, 1, b"into it"), call("msgrcv", q, at + 4092, 9, 0, 0), ctypes.string_at(at + 4100, 7), call("msgctl", q, RMID, 0)
    yield "removed", call("shmctl", m, RMID, 0), call("shmget", key, 0, 0), call("shmctl", m, STAT, b), call("shmdt", at), call("shmctl", m, STAT, b)


if __name__ == "__main__":
    for part in semaphores, queues, segments:
        for step in part(sys.argv[1]):
            print(part.__name__, *step, flush=True)
    print("end")
