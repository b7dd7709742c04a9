"""Kills rexecd at chosen system calls of a command or a migration; see TestRexecdKilledAnywhere.

crashpoints.py killer NODE          serves requests to trace and kill this node's rexecd
crashpoints.py driver SEED ROUNDS   runs onnode and migrates a worker, ROUNDS times for each route and victim
crashpoints.py scenarios SEED ROUNDS   does the same for the SCENARIOS whose names match $ONLY
"""

import collections
import concurrent.futures
import contextlib
import ctypes
import fcntl
import functools
import hashlib
import itertools
import os
import random
import re
import select
import signal
import socket
import subprocess
import sys
import time
import traceback

libc = ctypes.CDLL(None)
libc.ptrace.argtypes = [ctypes.c_long] * 4
PORT, BLOCK, REPLY, TIMEOUT = 7301, 20000, 600000, 60
NAME = "/tmp/worker.socket"
# The calls that change what outlives the daemon. ptrace requests and socket options count as different calls.
CALLS = {1: "write", 3: "close", 18: "pwrite", 42: "connect", 46: "sendmsg", 48: "shutdown", 49: "bind",
         50: "listen", 54: "setsockopt", 263: "unlinkat", 275: "splice", 276: "tee", 299: "recvmmsg",
         307: "sendmmsg", 319: "memfd_create", 424: "pidfd_send_signal"}
REQUESTS = {7: "cont", 17: "detach", 24: "syscall", 0x4200: "setoptions", 0x4205: "setregset", 0x4206: "seize",
            0x420B: "setsigmask"}
INJECTED = {"59": "execve", "65": "semop", "126": "capset", "297": "sigqueue", "317": "seccomp", "435": "clone3"}
# The killer on node 1 renames a directory at each crash. It finds the shared root through a link.
ROOT, DIRECTORY, RENAMED = "/run/crashroot", "/srv/crash", "/srv/crash.renamed"
# The steps of each scenario, and for each victim the calls of the last step at which it is always killed. A step is a
# function of crashworker.py, or migrates the parent, its child or both to a node.
SCENARIOS = {
    "confined": ("parent:2 files signals zombie seccomp confine parent:1", {1: [("batch", 2), ("sigqueue", 2)]}),
    "removed": ("removed parent:2 parent:1", {1: [("batch", 1)]}),
    "removed-away": ("parent:2 removed parent:1", {1: []}),
    "ring": ("ring owner parent:2 parent:1", {1: [("batch", 2)], 2: []}),
    "ring-on": ("ring owner parent:2 parent:3", {2: [], 3: []}),
    "mirror": ("parent:2 fork parent:1", {1: [("batch", 2)], 2: []}),
    "leave": ("parent:2 fork parent:3", {1: [("memfd_create", 1)], 2: [("exec", 1), ("detach", 1)], 3: []}),
    "filtered": ("parent:2 fork seccomp parent:3", {2: []}),
    "rejoin": ("parent:2 fork parent:3 parent:2", {2: [("batch", 3)]}),
    "follow": ("fork parent:2 child:2", {2: [("batch", 2)]}),
    "pidfd": ("fork pidfd parent:2 child:2", {2: []}),
    "child-leaves": ("fork parent:2 child:2 child:3", {2: []}),
    "group-out": ("share both:2", {1: [("exec", 2)], 2: []}),
    "group-on": ("share both:2 both:3", {1: [], 2: [("record", 2), ("kill", 1)]}),
    "group-home": ("share both:2 both:1", {1: [("exec", 2)], 2: []}),
    "datagrams": ("echo parent:2 talk", {1: [("recvmmsg", 30)], 2: [("recvmmsg", 30)]}),
    "datagrams-out": ("echo parent:2", {1: [], 2: []}),
    "datagrams-on": ("echo parent:2 parent:3", {2: []}),
}


def find_daemon(name, other_than=None):
    while True:
        found = subprocess.run(["pgrep", "-P", "1", "-lxf", "ssi " + name], capture_output=True).stdout.splitlines()
        found = [line.split()[0] for line in found if b"ssi-stream" not in line]
        if found and int(found[0]) != other_than:
            return int(found[0])
        time.sleep(0.02)


def injected_call(tid):
    with contextlib.suppress(OSError), open(f"/proc/{tid}/syscall") as state:
        return INJECTED.get(state.read().split()[0])


def starts_batch(tid):
    """Reports whether a thread is at the loop in the workshop of package inject."""
    with contextlib.suppress(OSError, ValueError), open(f"/proc/{tid}/syscall") as state:
        return int(state.read().split()[-1], 16) == (1 << 44) + 56


def stores_record(tid, info):
    """Reports whether a sendto(2) or sendmsg(2) stores a keeper.Record, which is a zero byte and JSON."""
    with contextlib.suppress(OSError), open(f"/proc/{tid}/mem", "rb", 0) as memory:
        def read(address, size):
            return int.from_bytes(os.pread(memory.fileno(), size, address), "little")
        data = info[5] if info[3] == 44 else read(read(info[5] + 16, 8), 8)
        return read(data, 2) == ord("{") << 8


def call_name(tid):
    info = (ctypes.c_uint64 * 11)()
    if libc.ptrace(0x420E, tid, ctypes.sizeof(info), ctypes.addressof(info)) <= 0 or info[0] & 255 != 1:
        return None
    if info[3] in (44, 46) and stores_record(tid, info):
        return "record"
    if info[3] == 54 and (info[5], info[6]) in ((6, 19), (6, 20)):
        return "tcp_repair"
    if info[3] == 424 and info[5] == signal.SIGKILL:
        return "kill"
    if info[3] == 101 and info[4] == 0x4200 and info[7] & 0x10:  # PTRACE_O_TRACEEXEC
        return "exec"
    if info[3] == 101 and info[4] == 24 and (call := injected_call(info[5])):
        return call
    if info[3] == 101 and info[4] == 7 and starts_batch(info[5]):
        return "batch"
    return REQUESTS.get(info[4]) if info[3] == 101 else CALLS.get(info[3])


def trace(pid, name, number, out):
    """Reports each call, and kills the daemon before the given one. CALL:DAEMON kills another daemon instead."""
    name, _, other = name.partition(":")
    for tid in map(int, os.listdir(f"/proc/{pid}/task")):
        libc.ptrace(0x4206, tid, 0, 1 | 8)  # PTRACE_O_TRACESYSGOOD, PTRACE_O_TRACECLONE
        libc.ptrace(0x4207, tid, 0, 0)
    out.send(b"tracing\n")
    while True:
        tid, status = os.waitpid(-1, 0x40000000)
        stop = status >> 8
        if stop == 0x85 and (call := call_name(tid)):
            number -= call == name
            if number == 0 and other:
                os.kill(killed := find_daemon(other), signal.SIGKILL)
                find_daemon(other, killed)
                return time.sleep(1)  # lets its successor act while rexecd waits
            if number == 0:
                with contextlib.suppress(FileNotFoundError):
                    os.rename(ROOT + DIRECTORY, ROOT + RENAMED)
                return os.kill(pid, signal.SIGKILL)
            out.send(call.encode() + b" ")
        libc.ptrace(24, tid, 0, stop if stop < 0x80 else 0)


def killer(node):
    conn = socket.create_server((f"10.85.0.{node}", PORT)).accept()[0]
    lines = conn.makefile()
    for line in lines:
        pid = find_daemon("rexecd")
        if line == "restart\n":  # an orderly exit resets PID 1's backoff
            os.kill(pid, signal.SIGTERM)
            find_daemon("rexecd", pid)
            conn.send(b"\n")
            continue
        name, number = line.split()
        if (tracer := os.fork()) == 0:
            trace(pid, name, int(number), conn)
            os._exit(0)
        lines.readline()
        os.kill(tracer, signal.SIGKILL)
        conn.send(b"killed\n" if os.waitpid(tracer, 0)[1] == 0 else b"\n")


def worker(port, source, sink, unix):
    """Hashes a block from a connection, a line of input and a byte from a new connection, in another thread.

    It also echoes a block from one pipe to another, and on a Unix socket, and counts in a node-local file for a client
    of its Unix listener.
    """
    conn, listener = socket.create_connection(("10.85.0.1", port)), socket.create_server(("10.85.0.1", 0))
    conn.setsockopt(socket.SOL_SOCKET, 32, 2 * REPLY)  # SO_SNDBUFFORCE
    pool, digest, ballast = concurrent.futures.ThreadPoolExecutor(1), hashlib.md5(), b"x" * 1000000
    signal.signal(signal.SIGUSR1, lambda *_: digest.update(b"signal"))
    named, log = socket.create_server(NAME, family=socket.AF_UNIX), open(f"/tmp/worker.{port}.log", "ab", 0)
    os.write(1, b"%d\n" % listener.getsockname()[1])
    stream = conn.makefile("rb")
    echoes = [(open(a, "rb", closefd=False), open(b, "wb", closefd=False)) for a, b in ((source, sink), (unix, unix))]
    while block := stream.read(BLOCK):
        for reader, writer in echoes:
            writer.write(reader.read(BLOCK))
            writer.flush()
        with listener.accept()[0] as other:
            pool.submit(digest.update, block + os.read(0, 8) + other.recv(1)).result()
        with named.accept()[0] as other:
            log.write(other.recv(1))
            other.send(b"%d" % os.fstat(log.fileno()).st_size)
        signal.raise_signal(signal.SIGUSR1)
        assert ballast.count(b"x") == len(ballast)
        conn.sendall(digest.digest() * (REPLY // 16))
        os.write(1, b"%s %d\n" % (digest.hexdigest().encode(), libc.syscall(0x5501)))


def read(fd, size):
    data = b""
    while len(data) < size:
        assert select.select([fd], [], [], TIMEOUT)[0], "a relay is stuck"
        if not (more := os.read(fd, size - len(data))):
            break
        data += more
    return data


class Killers:
    def __init__(self):
        self.links = {n: socket.create_connection((f"10.85.0.{n}", PORT), TIMEOUT).makefile("rw") for n in (1, 2, 3)}
        self.kills = 0

    def ask(self, node, request):
        print(request, file=self.links[node], flush=True)
        return self.links[node].readline().split()

    def during(self, work, victim, name, number):
        """Returns the calls that the victim's rexecd made."""
        print(f"kill node {victim} at {name} {number}", flush=True)
        self.ask(victim, f"{name} {number}")
        try:
            work()
        finally:
            calls = self.ask(victim, "stop")
        return collections.Counter(calls)

    def sample(self, play, victim, rounds):
        """Calls play once to count the calls, and then with random ones of these."""
        calls = play(victim, "none", 1)
        for _ in range(rounds):
            name = random.choice(sorted(calls))
            number = calls[name] - int(calls[name] * random.random() ** 2)  # a commit comes last
            self.crash(play, victim, name, number)

    def crash(self, play, victim, name, number):
        """Reports whether the daemon reached the call."""
        if killed := play(victim, name, number)["killed"]:
            self.kills += 1
            self.ask(victim, "restart")
        return killed


class Driver:
    """During each migration the worker has unread input, half of a block, and a reply that is partly unsent."""

    def __init__(self, killers):
        self.killers = killers
        there, back, unix = os.pipe(), os.pipe(), [end.detach() for end in socket.socketpair()]
        theirs, self.sinks, self.sources = (there[0], back[1], unix[1]), (there[1], unix[0]), (back[0], unix[0])
        with socket.create_server(("10.85.0.1", 0)) as listener:
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, REPLY // 8)
            command = [sys.executable, "-BS", __file__, "worker", str(listener.getsockname()[1])]
            self.worker = subprocess.Popen(command + list(map(str, theirs)), stdin=subprocess.PIPE,
                                           stdout=subprocess.PIPE, bufsize=0, pass_fds=theirs)
            self.conn = listener.accept()[0]
        for fd in theirs:
            os.close(fd)
        self.conn.settimeout(TIMEOUT)
        self.replies, self.port = self.conn.makefile("rb"), int(self.worker.stdout.readline())
        self.digest, self.reply, self.echo, self.node = hashlib.md5(), b"", b"", 1
        self.counts = itertools.count(1)

    def count(self):
        with socket.socket(socket.AF_UNIX) as client:
            client.connect(NAME)
            client.send(b"!")
            assert read(client.fileno(), 99) == b"%d" % next(self.counts), "wrong size of the served file"

    def exchange(self, meanwhile):
        block, line = os.urandom(BLOCK), os.urandom(8)
        self.conn.sendall(block[:9000])
        self.worker.stdin.write(line)
        for fd in self.sinks:
            os.write(fd, block)
        result = meanwhile()
        for fd in self.sources:
            assert read(fd, len(self.echo)) == self.echo, "wrong data from a relay"
        self.echo = block
        self.conn.sendall(block[9000:])
        assert self.replies.read(len(self.reply)) == self.reply, "wrong data from the connection"
        with socket.create_connection(("10.85.0.1", self.port), TIMEOUT) as other:
            other.send(b"!")
            self.count()
            assert select.select([self.worker.stdout], [], [], TIMEOUT)[0], "the worker does not answer"
        self.digest.update(block + line + b"!signal")
        answer = self.worker.stdout.read(100).decode().split()
        assert answer[:-1] == [self.digest.hexdigest()], f"wrong answer {answer}"
        self.node, self.reply = int(answer[-1]), self.digest.digest() * (REPLY // 16)
        return result

    def migrate(self, node, *flags):
        command = ["migrate", *flags, str(node), str(self.worker.pid)]
        return subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT)

    def place(self, node):
        result = self.exchange(lambda: self.migrate(node))
        assert self.node == node and result.returncode == 0, result

    def play(self, source, target, victim, name, number):
        memory = "full" if name == "none" else random.choice(["full", "post"] + ["pre"] * (target != 1))

        def migrate():
            message = self.migrate(target, "--memory", memory).stderr
            print(message, end="", flush=True)

        self.place(source)
        print(f"{source} to {target}, {memory}: ", end="")
        calls = self.exchange(lambda: self.killers.during(migrate, victim, name, number))
        assert self.node in (source, target)
        self.place(target)
        return calls

    def finish(self):
        self.conn.shutdown(socket.SHUT_WR)
        assert self.worker.wait(TIMEOUT) == 0
        for fd in self.sources:
            assert read(fd, BLOCK + 1) == self.echo, "wrong data at the end of a relay"
        os.unlink(NAME)


class Scenario:
    """Controls a new crashworker.py."""

    def __init__(self):
        self.worker = subprocess.Popen([sys.executable, "-BS", "/run/crashworker.py"], stdin=subprocess.PIPE,
                                       stdout=subprocess.PIPE, bufsize=0)
        self.clients, self.unanswered = [], []

    def close(self):
        """Kills the worker unless it has finished. Its child then reads end of file and exits."""
        self.worker.kill()

    def call(self, name):
        self.worker.stdin.write(name.encode() + b"\n")
        assert select.select([self.worker.stdout], [], [], TIMEOUT)[0], "the worker does not answer"
        answer = self.worker.stdout.read(99)
        assert answer, "the worker has died"
        self.node, self.child, self.child_node = map(int, answer.split())

    def talk(self):
        """Leaves more replies unread than the clients' sockets can hold."""
        for client, data in self.unanswered:
            assert client.recv(99) == data, "wrong datagram"
        self.clients = self.clients[-1:] + [bound_socket()]
        self.unanswered = [(client, os.urandom(size)) for size in range(16) for client in self.clients]
        for client, data in self.unanswered:
            client.sendto(data, f"/tmp/echo.{self.worker.pid}")

    def start(self, step, *flags):
        """Returns the error message of a migration."""
        who, _, node = step.partition(":")
        if not node:
            return (self.talk() or self.talk()) if step == "talk" else self.call(step)
        pids = {"parent": [self.worker.pid], "child": [self.child], "both": [self.worker.pid, self.child]}[who]
        command = ["migrate", *flags, *["-t"] * (who == "both"), node, *map(str, pids)]
        return subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT).stderr

    def complete(self, step):
        deadline = time.monotonic() + TIMEOUT
        while "already being" in (message := self.start(step) or "") and time.monotonic() < deadline:
            time.sleep(0.05)
        assert not message, message
        self.call("")
        who, _, node = step.partition(":")
        assert not node or int(node) == (self.child_node if who == "child" else self.node)
        if step == "echo":
            self.clients.append(bound_socket())
        elif self.clients:
            self.talk()

    def finish(self):
        self.worker.stdin.close()
        assert self.worker.wait(TIMEOUT) == 3


def bound_socket():
    client = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    client.bind("")
    client.settimeout(TIMEOUT)
    return client


def is_locked(name):
    with open(f"{DIRECTORY}/{name}", "a") as file:
        try:
            getattr(fcntl, name)(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True


def play_scenario(killers, steps, *point):
    memory = random.choice(["full", "post"])
    with contextlib.closing(Scenario()) as run:
        run.call("")
        for step in steps[:-1]:
            run.complete(step)
        print(*steps, f"({memory}): ", end="")
        try:
            calls = killers.during(lambda: print(run.start(steps[-1], "--memory", memory) or "", end=""), *point)
            run.call("")
        finally:
            with contextlib.suppress(FileNotFoundError):
                os.rename(RENAMED, DIRECTORY)
        run.complete(steps[-1])
        assert "files" not in steps or is_locked("flock") and is_locked("lockf"), "a lock is lost"
        run.finish()
    return calls


def scenarios(seed, rounds):
    random.seed(seed)
    killers, failed = Killers(), []
    os.mkdir(DIRECTORY)
    os.symlink(f"/proc/{os.getpid()}/root", ROOT)
    for name in filter(re.compile(os.environ["ONLY"]).search, SCENARIOS):
        steps, victims = SCENARIOS[name]
        play = functools.partial(play_scenario, killers, steps.split())
        for victim, points in victims.items():
            try:
                for point in points:
                    assert killers.crash(play, victim, *point), "the daemon did not make that call"
                if rounds:
                    killers.sample(play, victim, rounds)
            except (AssertionError, OSError, subprocess.TimeoutExpired):
                traceback.print_exc()
                failed.append(name)
                killers.ask(victim, "restart")
    assert not failed, failed
    print(f"survived {killers.kills} crashes")


def command():
    block = os.urandom(4096)
    done = subprocess.run(["onnode", "2", "sh", "-c", "cat; exit 7"], input=block, capture_output=True, timeout=TIMEOUT)
    assert (done.returncode, done.stdout, done.stderr) == (7, block, b""), (done.returncode, done.stderr)


def play_command(killers, *point):
    print("onnode: ", end="")
    calls = killers.during(command, *point)
    command()  # waits for the restart
    return calls


def driver(seed, rounds):
    random.seed(seed)
    killers = Killers()
    for victim in 1, 2:
        killers.sample(functools.partial(play_command, killers), victim, rounds)
    for source, target in (1, 2), (2, 3), (3, 1):
        run = Driver(killers)  # a process cannot return home once that node has reused one of its thread IDs
        run.place(1)
        for victim in sorted({1, source, target}):
            killers.sample(functools.partial(run.play, source, target), victim, rounds)
        run.finish()
    print(f"survived {killers.kills} crashes")


if __name__ == "__main__":
    roles = {"killer": killer, "worker": worker, "driver": driver, "scenarios": scenarios}
    roles[sys.argv[1]](*map(int, sys.argv[2:]))
