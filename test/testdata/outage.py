"""Keeps one kind of connection between two nodes in use during a fault.

Usage: outage.py KIND. It prints "ready", and "ok" once /run/finish exists and the connection still works.
"""

import ctypes
import fcntl
import mmap
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator


def rounds() -> Iterator[int]:
    """Counts until /run/finish exists, and once more."""
    yield 0
    print("ready", flush=True)
    n = 1
    while not os.path.exists("/run/finish"):
        yield n
        n += 1
        time.sleep(0.1)
    yield n


def peer(*argv: str) -> subprocess.Popen[bytes]:
    return subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)


def python(code: str) -> subprocess.Popen[bytes]:
    return peer("onnode", "3", sys.executable, "-uc", code)


def ask(p: subprocess.Popen[bytes], n: int) -> int:
    assert p.stdin and p.stdout
    p.stdin.write(b"%d\n" % n)
    return int(p.stdout.readline())


def echo(p: subprocess.Popen[bytes], before: Callable[[int], object] = int) -> None:
    for n in rounds():
        before(n)
        assert ask(p, n) == n
    p.communicate()
    assert p.returncode == 0, p.returncode


def echo_socket(c: socket.socket, p: subprocess.Popen[bytes]) -> None:
    lines = c.makefile("rb")
    for n in rounds():
        c.sendall(b"%d\n" % n)
        assert int(lines.readline()) == n
    c.shutdown(socket.SHUT_WR)
    assert p.wait() == 0


def command() -> None:
    echo(peer("onnode", "3", "cat"))


def nested() -> None:
    echo(peer("onnode", "3", "sh", "-c", "onnode 1 cat; exit $?"))


def migrated() -> None:
    p = peer("cat")
    ask(p, 0)
    subprocess.run(["migrate", "3", str(p.pid)], check=True, stdout=subprocess.DEVNULL)
    echo(p)


def tcp() -> None:
    server = socket.create_server(("127.0.0.1", 0))
    p = peer(sys.executable, "-c", f"""import socket
c = socket.create_connection({server.getsockname()})
while b := c.recv(99): c.sendall(b)""")
    c, _ = server.accept()
    subprocess.run(["migrate", "3", str(p.pid)], check=True, stdout=subprocess.DEVNULL)
    echo_socket(c, p)


def unix() -> None:
    server = socket.create_server("\0outage", family=socket.AF_UNIX)
    p = python("""import socket
c = socket.socket(socket.AF_UNIX); c.connect("\\0outage")
while b := c.recv(99): c.sendall(b)""")
    echo_socket(server.accept()[0], p)


def memory() -> None:
    subprocess.run(["onnode", "1", "truncate", "-s", "4096", "/dev/shm/outage"], check=True)
    page = memoryview(mmap.mmap(os.open("/dev/shm/outage", os.O_RDWR), 4096)).cast("i")
    echo(python("""import mmap, os, sys
page = memoryview(mmap.mmap(os.open("/dev/shm/outage", os.O_RDWR), 4096)).cast("i")
for _ in sys.stdin: print(page[0])"""), lambda n: page.__setitem__(0, n))


def file() -> None:
    fd = os.open("/srv/outage", os.O_RDWR | os.O_CREAT)
    fcntl.flock(fd, fcntl.LOCK_EX)
    echo(python("""import fcntl, sys
for _ in sys.stdin:
    with open("/srv/outage") as f:
        try: fcntl.flock(f, fcntl.LOCK_EX | fcntl.LOCK_NB); print("the lock was lost")
        except BlockingIOError: print(f.read())"""), lambda n: (os.pwrite(fd, b"%9d" % n, 0), os.fsync(fd)))


def call(name: str, *args: object) -> int:
    result: int = getattr(ctypes.CDLL(None, use_errno=True), name)(*args)
    assert result >= 0, (name, os.strerror(ctypes.get_errno()))
    return result


def on_node_1(expression: str) -> int:
    code = f"import ctypes, os; libc = ctypes.CDLL(None); print({expression})"
    return int(subprocess.check_output(["onnode", "1", sys.executable, "-c", code]))


def queue(send: Callable[[bytes], object], receive: Callable[[], bytes]) -> None:
    """One process sends during the fault, and another is blocked in receive."""
    if not os.fork():
        n = 0
        while (got := receive()) != b"end":
            assert int(got) == n, (got, n)
            n += 1
        os._exit(0)
    for n in rounds():
        send(b"%d" % n)
    send(b"end")
    assert os.wait()[1] == 0


def sysv() -> None:
    q, buf = on_node_1("libc.msgget(0, 0o600)"), ctypes.create_string_buffer(99)
    queue(lambda b: call("msgsnd", q, b"\1" * 8 + b, len(b), 0),
          lambda: ctypes.string_at(buf, 8 + call("msgrcv", q, buf, 90, 0, 0))[8:])


def mqueue() -> None:
    on_node_1("libc.mq_open(b'/outage', os.O_CREAT, 0o600, None)")
    q, buf = call("mq_open", b"/outage", os.O_RDWR), ctypes.create_string_buffer(8192)
    queue(lambda b: call("mq_send", q, b, len(b), 0),
          lambda: ctypes.string_at(buf, call("mq_receive", q, buf, len(buf), None)))


def keys() -> None:
    q = on_node_1("libc.msgget(4711, 0o1600)")
    for _ in rounds():
        assert call("msgget", 4711, 0) == q


def attach() -> None:
    segment, shmat = on_node_1("libc.shmget(0, 4096, 0o600)"), ctypes.CDLL(None).shmat
    shmat.restype = ctypes.c_long
    for _ in rounds():
        call("shmdt", ctypes.c_long(shmat(segment, None, 0)))


def queue_names() -> None:
    for _ in rounds():
        os.close(call("mq_open", b"/new", os.O_CREAT | os.O_EXCL, 0o600, None))
        call("mq_unlink", b"/new")


def shm_names() -> None:
    for _ in rounds():
        open("/dev/shm/new", "x").close()
        os.unlink("/dev/shm/new")


def remote_file(name: str) -> int:
    subprocess.run(["onnode", "1", "touch", "/dev/shm/" + name], check=True)
    return os.open("/dev/shm/" + name, os.O_RDWR | os.O_APPEND)


def append() -> None:
    fd = remote_file("log")
    for n in rounds():
        os.write(fd, b"x")
        assert os.fstat(fd).st_size == n + 1


def shm_lock() -> None:
    fd = remote_file("lock")
    fcntl.flock(fd, fcntl.LOCK_EX)
    for _ in rounds():
        fcntl.lockf(fd, fcntl.LOCK_EX)
        os.write(fd, b"x")
        fcntl.lockf(fd, fcntl.LOCK_UN)


def count_signals(send: Callable[[int], None]) -> None:
    """Each signal must arrive exactly once."""
    os.setpgid(0, 0)
    signal.signal(signal.SIGRTMIN, signal.SIG_IGN)
    p = python("""import os, signal, sys
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGRTMIN])
if os.fork(): sys.exit(os.wait()[1])  # the child has no surrogate
input(), print(os.getpid())
for _ in sys.stdin: print(len(list(iter(lambda: signal.sigtimedwait([signal.SIGRTMIN], 0), None))))""")
    pid = ask(p, 0)
    for n in rounds():
        send(pid)
    assert ask(p, 0) == n + 1


def kill() -> None:
    count_signals(lambda pid: os.kill(pid, signal.SIGRTMIN))


def kill_group() -> None:
    count_signals(lambda _: os.kill(0, signal.SIGRTMIN))


def kill_leftover() -> None:
    """The remote member of the group has outlived its command, so the group has no surrogate."""
    os.setpgid(0, 0)
    signal.signal(signal.SIGRTMIN, signal.SIG_IGN)
    pid = int(python("""import os, signal
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGRTMIN, signal.SIGUSR1])
os.mkfifo("/run/signals")
if pid := os.fork(): print(pid), os._exit(0)
os.closerange(0, 3), signal.sigwait([signal.SIGUSR1])
with open("/run/signals", "w") as f:
    print(len(list(iter(lambda: signal.sigtimedwait([signal.SIGRTMIN], 0), None))), file=f)""").communicate()[0])
    for n in rounds():
        os.kill(0, signal.SIGRTMIN)
    os.kill(pid, signal.SIGUSR1)
    assert int(subprocess.check_output(["onnode", "3", "cat", "/run/signals"])) == n + 1


def repeat(action: Callable[[], object]) -> None:
    for _ in rounds():
        action()


def semctl(node: str, operation: int) -> None:
    semid = int(subprocess.check_output(["onnode", node, "ipcmk", "-S", "1"]).split()[-1])
    repeat(lambda: call("semctl", semid, 0, operation, ctypes.create_string_buffer(999)))


def getncnt() -> None:
    semctl("2", 14)


def getncnt_remote() -> None:
    semctl("1", 14)


def setall() -> None:
    semctl("1", 17)


def sem_info() -> None:
    semctl("2", 19)


def undo() -> None:
    """A process with an adjustment exits, usually during the fault, and its parent then reads the value."""
    semid = on_node_1("libc.semget(0, 1, 0o600)")
    for _ in rounds():
        if not os.fork():
            call("semop", semid, (ctypes.c_short * 3)(0, 1, 0x1000), 1)
            time.sleep(1)
            os._exit(0)
        assert os.wait()[1] == 0
        assert call("semctl", semid, 0, 12) == 0


def reconnect(name: str) -> None:
    p = python(f"""import contextlib, socket
server = socket.create_server({name!r}, family=socket.AF_UNIX); print(input())
while True:
    with server.accept()[0] as c, contextlib.suppress(OSError): c.send(b"x")""")
    ask(p, 0)
    for _ in rounds():
        with socket.socket(socket.AF_UNIX) as c:
            c.connect(name)
            assert c.recv(1) == b"x"
    p.kill()


def connect_abstract() -> None:
    reconnect("\0again")


def connect_path() -> None:
    reconnect("/srv/socket")


def open_fifo() -> None:
    os.mkfifo("/srv/fifo")
    p = python("""import os, sys
fd = os.open("/srv/fifo", os.O_RDWR)
for line in sys.stdin: print(len(os.read(fd, int(line))))""")
    ask(p, 0)
    for n in rounds():
        with open("/srv/fifo", "w") as f:
            f.write("x")
    for _ in range(n + 1):
        assert ask(p, 1) == 1


def open_device() -> None:
    p = python("import os; input(); print(os.ttyname(os.openpty()[1])[9:]); input()")
    name = f"/cluster/node3/dev/pts/{ask(p, 0)}"
    repeat(lambda: os.close(os.open(name, os.O_RDWR | os.O_NOCTTY)))
    p.kill()


def read_remote(name: str) -> None:
    pid = int(subprocess.check_output(["onnode", "3", "sh", "-c", "setsid sleep 9999 <&- >&- 2>&- & echo $!"]))
    for _ in rounds():
        with open(f"/proc/{pid}/{name}") as f:
            assert f.read()


def proc_cached() -> None:
    read_remote("stat")


def proc_fetched() -> None:
    read_remote("limits")


def proc_sysvipc() -> None:
    q = on_node_1("libc.msgget(0, 0o600)")
    for _ in rounds():
        with open("/proc/sysvipc/msg") as f:
            assert str(q) in f.read().split()


def starting() -> None:
    repeat(lambda: subprocess.run(["onnode", "3", "onnode", "1", "true"], check=True))


def migrating() -> None:
    p = peer("cat")
    ask(p, 0)
    echo(p, lambda n: subprocess.run(["migrate", str(n % 3 + 1), str(p.pid)], check=True, stdout=subprocess.DEVNULL))


KINDS = (command, nested, migrated, tcp, unix, memory, file, sysv, mqueue,
         keys, attach, queue_names, shm_names, append, shm_lock, kill, kill_group,
         getncnt, getncnt_remote, setall, sem_info, undo, connect_abstract, connect_path, open_fifo, open_device,
         starting, migrating, kill_leftover, proc_cached, proc_fetched, proc_sysvipc)
{f.__name__: f for f in KINDS}[sys.argv[1]]()
print("ok")
