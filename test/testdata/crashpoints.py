"""Kills rexecd at chosen system calls of a command or a migration; see TestRexecdKilledAnywhere.

crashpoints.py killer NODE          serves requests to trace and kill this node's rexecd
crashpoints.py driver SEED ROUNDS   runs onnode and migrates a worker, ROUNDS times for each route and victim
"""

import collections
import concurrent.futures
import ctypes
import functools
import hashlib
import itertools
import os
import random
import select
import signal
import socket
import subprocess
import sys
import time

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


def find_rexecd(other_than=None):
    while True:
        found = subprocess.run(["pgrep", "-P", "1", "-lxf", "ssi rexecd"], capture_output=True).stdout.splitlines()
        found = [line.split()[0] for line in found if b"ssi-stream" not in line]
        if found and int(found[0]) != other_than:
            return int(found[0])
        time.sleep(0.02)


def call_name(tid):
    info = (ctypes.c_uint64 * 11)()
    if libc.ptrace(0x420E, tid, ctypes.sizeof(info), ctypes.addressof(info)) <= 0 or info[0] & 255 != 1:
        return None
    if info[3] == 54 and (info[5], info[6]) in ((6, 19), (6, 20)):
        return "tcp_repair"
    return REQUESTS.get(info[4]) if info[3] == 101 else CALLS.get(info[3])


def trace(pid, name, number, out):
    """Reports each call, and kills the daemon before the given one."""
    for tid in map(int, os.listdir(f"/proc/{pid}/task")):
        libc.ptrace(0x4206, tid, 0, 1 | 8)  # PTRACE_O_TRACESYSGOOD, PTRACE_O_TRACECLONE
        libc.ptrace(0x4207, tid, 0, 0)
    out.send(b"tracing\n")
    while True:
        tid, status = os.waitpid(-1, 0x40000000)
        stop = status >> 8
        if stop == 0x85 and (call := call_name(tid)):
            number -= call == name
            if number == 0:
                return os.kill(pid, signal.SIGKILL)
            out.send(call.encode() + b" ")
        libc.ptrace(24, tid, 0, stop if stop < 0x80 else 0)


def killer(node):
    conn = socket.create_server((f"10.85.0.{node}", PORT)).accept()[0]
    lines = conn.makefile()
    for line in lines:
        pid = find_rexecd()
        if line == "restart\n":  # an orderly exit resets PID 1's backoff
            os.kill(pid, signal.SIGTERM)
            find_rexecd(pid)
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
        work()
        return collections.Counter(self.ask(victim, "stop"))

    def sample(self, play, victim, rounds):
        """Calls play once to count the calls, and then with random ones of these."""
        calls = play(victim, "none", 1)
        for _ in range(rounds):
            name = random.choice(sorted(calls))
            number = calls[name] - int(calls[name] * random.random() ** 2)  # a commit comes last
            if play(victim, name, number)["killed"]:
                self.kills += 1
                self.ask(victim, "restart")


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
    {"killer": killer, "worker": worker, "driver": driver}[sys.argv[1]](*map(int, sys.argv[2:]))
