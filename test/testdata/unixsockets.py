"""unixsockets.py DIR A B C [CASE...]: what unix(7) and fifo(7) promise, with a process on each of three nodes.

With the same node three times, and a directory of its own, the kernel passes the same cases. Those that are
marked tell how several nodes differ, and run only there."""
import ast, os, select, signal, subprocess, sys

AGENT = '''
import array, errno, fcntl, hashlib, os, select, signal, socket, struct, sys, threading, time
from socket import *
def unix(kind=SOCK_STREAM): return socket(AF_UNIX, kind)
def bound(name, kind=SOCK_STREAM, backlog=16):
    s = unix(kind); s.bind(name)
    if kind != SOCK_DGRAM: s.listen(backlog)
    return s
def connected(name, kind=SOCK_STREAM):
    s = unix(kind); s.connect(name); return s
def peer(s): return struct.unpack("iII", s.getsockopt(SOL_SOCKET, SO_PEERCRED, 12))
def sender(s): return struct.unpack("iII", s.recvmsg(9, 99)[1][0][2])
def rest(fd): return b"".join(iter(lambda: os.read(fd, 1 << 16), b""))
def polls(fd, events, ms=-1):
    p = select.poll(); p.register(fd, events); return sum(e for _, e in p.poll(ms))
def until_error(f):
    while True: f(); time.sleep(0.002)
def user(uid, groups=()):
    os.seteuid(0); os.setgroups(groups); os.setegid(uid); os.seteuid(uid)
for line in sys.stdin:
    *steps, last = eval(line).split("\\n")
    try:
        exec("\\n".join(steps))
        try: code = compile(last, "", "eval")
        except SyntaxError: code = compile(last, "", "exec")
        answer = eval(code)
    except OSError as e: answer = errno.errorcode[e.errno]
    except Exception as e: answer = repr(e)
    print(repr(answer), flush=True)
'''


class Agent:
    """A process that evaluates lines; the result of an OSError is the name of its errno."""

    def __init__(self, node, shell=("sh", "-c", '"$@"; :', "-"), before=()):
        self.node = node
        self.process = subprocess.Popen([*before, "onnode", node, *shell, sys.executable, "-Sc", AGENT],
                                        stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL,
                                        text=True)
        self.pid = self("os.getpid()")

    def start(self, code):
        self.code = code
        print(repr(code), file=self.process.stdin, flush=True)

    def result(self):
        return ast.literal_eval(self.process.stdout.readline())

    def __call__(self, code):
        self.start(code)
        return self.result()

    def ends(self, want):
        got = self.result()
        assert got == want, f"node {self.node}: {self.code}: {got!r:.300}, want {want!r:.300}"

    def says(self, code, want):
        self.start(code)
        self.ends(want)

    def do(self, code):
        self.says(code + "\nNone", None)

    def blocks(self, code, where):
        """Starts code, and waits until that sleeps in a function of the kernel."""
        self.start(code)
        script = f"until grep -qE '{where}' /proc/{self.pid}/wchan; do sleep 0.01; done"
        subprocess.run(["onnode", self.node, "sh", "-c", script], stdin=subprocess.DEVNULL, check=True)

    def move(self, node):
        subprocess.run(["migrate", node, str(self.pid)], check=True)
        self.node = node


cases = []


def case(f):
    cases.append((f, False))


def apart(f):
    cases.append((f, True))


def pair(kind="SOCK_STREAM"):
    a.do(f"l = bound(name, {kind})")
    b.do(f"s = connected(name, {kind})")
    a.do("s = l.accept()[0]")


@case
def stream():
    pair()
    b.says("s.send(b'one'), s.getpeername() == name", (3, True))
    a.says("s.recv(9), s.send(b'two')", (b"one", 3))
    b.says("s.recv(9), s.shutdown(SHUT_WR)", (b"two", None))
    a.says("s.recv(9), s.send(b'three'), s.close()", (b"", 5, None))
    b.says("rest(s.fileno())", b"three")
    c.do("s = connected(name); s.send(b'and gone'); s.close()")
    a.says("s = l.accept()[0]\nrest(s.fileno())", b"and gone")
    a.says("until_error(lambda: s.send(b'x'))", "EPIPE")


@case
def names():
    a.do("os.mkdir(name); os.chdir(name); l = bound('./relative'); os.link('relative', 'linked'); os.chdir('/')")
    b.do("os.symlink('linked', name + '/link')")
    for to in "relative", "linked", "link":
        b.says(f"connected(name + '/{to}').getpeername()", "./relative")
    a.do("os.unlink(name + '/relative'); l2 = bound(name + '/relative')")
    b.says("connected(name + '/relative').getpeername() == name + '/relative'", True)
    c.says("bound(name + '/relative')", "EADDRINUSE")
    b.says("sorted(os.listdir(name))", ["link", "linked", "relative"])


@case
def back_pressure():
    pair()
    b.do("s.setblocking(False); h = hashlib.md5(); n = 0")
    b.says("while polls(s, select.POLLOUT, 300) and n < 1 << 28:\n d = os.urandom(65536); k = s.send(d)\n"
           " h.update(d[:k]); n += k\nn < 1 << 28", True)
    want = b("s.close()\nh.hexdigest()")
    a.says("hashlib.md5(rest(s.fileno())).hexdigest()", want)


@case
def closed_behind_unread_data():
    pair()
    b.do("s.setblocking(False)\nwhile polls(s, select.POLLOUT, 300): s.send(bytes(65536))\ns.close()")
    a.says("until_error(lambda: s.send(b'x'))", "EPIPE")


@case
def packets():
    pair("SOCK_SEQPACKET")
    b.do("s.setsockopt(SOL_SOCKET, 32, 1 << 20)\nfor n in 1, 0, 5000, 600000, 2: s.send(bytes(n))")
    a.says("[len(s.recv(1 << 20)) for _ in range(5)]", [1, 0, 5000, 600000, 2])


@case
def credentials():
    a.do("user(1001); l = bound(name); os.chmod(name, 0o777); l.setsockopt(SOL_SOCKET, SO_PASSCRED, 1)")
    b.says("user(1002, [7, 8]); s = connected(name); os.seteuid(0); os.setreuid(1002, 0); s.send(b'x')\npeer(s)",
           (a.pid, 1001, 1001))
    a.says("s = l.accept()[0]\npeer(s), s.getsockopt(SOL_SOCKET, 59, 8)", ((b.pid, 1002, 1002), b"\7\0\0\0\10\0\0\0"))
    a.says("sender(s)[:2]", (b.pid, 1002))
    b.do("s.send(b'y'); os.setreuid(0, 0)")
    a.says("sender(s)[1]", 1002)


@case
def credentials_of_commands():
    """Their PIDs are those of surrogates on the node of this process."""
    nobody = "setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"
    for n, before in enumerate([(), nobody]):
        command = Agent(b.node, shell=(), before=before)
        a.do(f"l = bound(name + '{n}'); os.chmod(name + '{n}', 0o777)")
        own = command(f"name = '{directory}/credentials_of_commands{n}'; s = connected(name); l = bound(name + 'b')\n"
                      "os.getpid(), os.getuid(), os.getgid()")
        a.says(f"peer(l.accept()[0]), peer(connected(name + '{n}b'))", (own, own))


@case
def errors():
    b.says("connected(name)", "ENOENT")
    a.do("l = unix(); l.bind(name)")
    b.says("connected(name)", "ECONNREFUSED")
    a.do("l.listen(0); os.chmod(name, 0o700)")
    b.says("connected(name, SOCK_SEQPACKET)", "EPROTOTYPE")
    b.says("unix(SOCK_DGRAM).sendto(b'x', name)", "EPROTOTYPE")
    b.says("user(1002); connected(name)", "EACCES")
    b.says("os.stat(name).st_mode", 0o140700)
    b.says("user(0); open(name)", "ENXIO")
    b.do("first = connected(name)")
    c.says("s = unix(); s.setblocking(False); s.connect(name)", "EAGAIN")
    c.says("s = unix(); s.setsockopt(SOL_SOCKET, SO_SNDTIMEO, struct.pack('ll', 0, 50000)); s.connect(name)", "EAGAIN")
    c.says("signal.signal(signal.SIGALRM, lambda *_: 1 / 0); signal.setitimer(0, 0.2); connected(name)",
           "ZeroDivisionError('division by zero')")
    c.start("connected(name).send(b'second')")
    a.says("l.accept(); s = l.accept()[0]\ns.recv(9)", b"second")
    c.ends(6)
    b.says("first.connect(name)", "EISCONN")
    b.says("s = unix(); s.bind(name + 'l'); s.listen(); s.connect(name)", "EINVAL")
    a.says("l.setblocking(False); l.accept()", "EAGAIN")
    a.do("l.close()")
    b.says("connected(name)", "ECONNREFUSED")
    c.says("connected(name)", "ECONNREFUSED")


@case
def many_threads():
    a.start("l = bound(name); print(0, flush=True)\nfor _ in range(24): s = l.accept()[0]; s.send(s.recv(9))\nNone")
    a.ends(0)
    b.says("got = []\ndef ask(n): s = connected(name); s.send(n); got.append(s.recv(9) == n)\n"
           "ts = [threading.Thread(target=ask, args=[b'%d' % n]) for n in range(24)]\n"
           "[t.start() for t in ts], [t.join() for t in ts]\ngot", [True] * 24)
    a.ends(None)


@case
def datagram_replies():
    a.do("l = bound(name, SOCK_DGRAM); l.setsockopt(SOL_SOCKET, SO_PASSCRED, 1)")
    b.do("unix(SOCK_DGRAM).sendto(b'x', name)")
    a.says("sender(l)", (b.pid, 0, 0))
    for own in "''", "name + '.reply'", "'/tmp/reply%d' % time.time_ns()":
        for send in "s.sendto(b'', name)", "s.connect(name); s.send(b'')":
            b.do(f"s = unix(SOCK_DGRAM); s.bind({own}); {send}")
            a.says("data, to = l.recvfrom(9); l.sendto(b'reply', to)\ndata", b"")
            b.says("data, by = s.recvfrom(9)\ndata, by == name", (b"reply", True))
            b.do("if isinstance(s.getsockname(), str): os.unlink(s.getsockname())")


@case
def datagrams():
    a.do("l = bound(name, SOCK_DGRAM)")
    c.start("s = connected(name, SOCK_DGRAM)\nfor n in range(2000): s.send(b'%d' % n)\nNone")
    a.says("all(l.recv(9) == b'%d' % n for n in range(2000))", True)
    c.ends(None)
    c.do("s.setsockopt(SOL_SOCKET, 32, 2 << 20); s.send(b'x' * 1100000)")  # SO_SNDBUFFORCE
    a.says("l.recv(2 << 20).count(b'x')", 1100000)
    a.do("l.close()")
    b.says("until_error(lambda: unix(SOCK_DGRAM).sendto(b'x', name))", "ECONNREFUSED")


@case
def descriptors():
    pair()
    b.do("(r, w), (r2, w2), (x, y) = os.pipe(), os.pipe(), socketpair(AF_UNIX, SOCK_SEQPACKET)\n"
         "f = os.open(name + '.file', os.O_RDWR | os.O_CREAT); os.write(f, b'abc'); os.lseek(f, 1, 0)\n"
         "fds = [r, w2, y.detach(), f, os.open(os.path.dirname(name), 0), os.open('/dev/null', 0)]\n"
         "s.send(b'1'); send_fds(s, [b'2'], fds); [os.close(fd) for fd in fds]\n"
         "os.write(w, b'pipe'); os.close(w); x.send(b'packet')")
    a.says("s.recv(1); data, (r, w, y, f, d, null), _, _ = recv_fds(s, 9, 9)\ndata", b"2")
    a.says("rest(r), os.read(y, 9), os.read(f, 9), os.path.basename(name) in os.listdir(d), os.read(null, 1)",
           (b"pipe", b"packet", b"bc", True, b""))
    a.do("os.write(w, b'back'); os.close(w); os.write(y, b'back'); os.close(y); os.write(f, b'd')")
    b.says("rest(r2), rest(x.fileno()), open(name + '.file').read()", (b"back", b"back", "abcd"))


@apart
def descriptors_that_stay():
    a.do("l = bound(name)")
    for what in "os.eventfd(0)", "os.memfd_create('m')", "socket().detach()", "os.openpty()[1]", "unix().detach()":
        b.do(f"s = connected(name); s.send(b'before'); send_fds(s, [b'with'], [{what}])")
        b.do("s.send(b'after'); s.close()")
        a.says("s = l.accept()[0]; s.recv(6); data, (f,), _, _ = recv_fds(s, 9, 9)\ndata + rest(s.fileno())", b"withafter")
        a.says("os.read(f, 8)", "EBADF")
        a.says("open(f'/dev/fd/{f}')", "ENXIO")
    a.do("d = bound(name + '.d', SOCK_DGRAM)")
    b.do("send_fds(connected(name + '.d', SOCK_DGRAM), [b'with'], [os.eventfd(0)])")
    a.says("os.read(recv_fds(d, 9, 9)[1][0], 8)", "EBADF")


@apart
def replies_wait_for_room():
    """A client that reads late gets all its replies, and does not delay those of another."""
    for moved in False, True:
        server, path = Agent(b.node if moved else a.node), f"'{directory}/replies{moved}'"
        server.do(f"l = bound({path}, SOCK_DGRAM)")
        if moved:
            server.move(a.node)
        count = b("int(open('/proc/sys/net/unix/max_dgram_qlen').read())") + 5
        b.do(f"slow, fast = bound('', SOCK_DGRAM), bound('', SOCK_DGRAM); slow.sendto(b'', {path}); fast.sendto(b'', {path})")
        server.do(f"slow, fast = l.recvfrom(9)[1], l.recvfrom(9)[1]\nfor n in range({count}): l.sendto(b'%d' % n, slow)\n"
                  "l.sendto(b'x', fast)")
        b.says("fast.recv(9)", b"x")
        b.says(f"[int(slow.recv(9)) for _ in range({count})]", list(range(count)))


@apart
def replies_outlive_their_sender():
    for moved in False, True:
        server, path = Agent(b.node if moved else a.node), f"'{directory}/outlive{moved}'"
        server.do(f"l = bound({path}, SOCK_DGRAM)")
        if moved:
            server.move(a.node)
        count = b("int(open('/proc/sys/net/unix/max_dgram_qlen').read())") + 5
        b.do(f"s, tied = bound('', SOCK_DGRAM), bound('', SOCK_DGRAM); s.sendto(b'', {path}); tied.connect({path}); tied.send(b'')")
        server.do(f"s, tied = l.recvfrom(9)[1], l.recvfrom(9)[1]\nfor n in range({count}): l.sendto(b'%d' % n, s)\n"
                  "for n in range(20): l.sendto(bytes(60000), tied)\nl.close()")
        b.says(f"until_error(lambda: connected({path}, SOCK_DGRAM))", "ECONNREFUSED")
        b.says(f"[s.recvfrom(9) for _ in range({count})]", [(b"%d" % n, path[1:-1]) for n in range(count)])
        b.says("[len(tied.recv(1 << 16)) for _ in range(20)]", [60000] * 20)


@apart
def long_messages_after_a_move():
    server = Agent(a.node)
    server.do(f"name = '{directory}/long_messages_after_a_move'; l = bound(name, SOCK_SEQPACKET); d = bound(name + '.d', SOCK_DGRAM)")
    a.do("s, d = connected(name, SOCK_SEQPACKET), bound('', SOCK_DGRAM); d.connect(name + '.d')")
    server.do("s = l.accept()[0]")
    server.move(b.node)
    for agent in a, server:
        agent.do("for x in s, d: x.setsockopt(SOL_SOCKET, 32, 2 << 20)")  # SO_SNDBUFFORCE
    for size in (256 << 10) - 8, 256 << 10, 512 << 10, 1100000, 0:
        a.do(f"data = os.urandom({size}); s.send(data); d.send(data)")
        server.do("s.send(s.recv(2 << 20)); d.sendto(*d.recvfrom(2 << 20))")
        a.says("s.recv(2 << 20) == data, d.recv(2 << 20) == data", (True, True))


@apart
def descriptors_after_a_move():
    server = Agent(a.node)
    server.do(f"name = '{directory}/descriptors_after_a_move'; l = bound(name); d = bound(name + '.d', SOCK_DGRAM)")
    a.do("s, d = connected(name), connected(name + '.d', SOCK_DGRAM)")
    server.do("s = l.accept()[0]")
    server.move(b.node)
    a.do("s.send(b'1'); d.send(b'2')")
    server.says("s.recv(9), d.recv(9)", (b"1", b"2"))
    for sender, receiver, through in (a, server, "s"), (a, server, "d"), (server, a, "s"):
        sender.do(f"r, w = os.pipe(); send_fds({through}, [b'x'], [r]); os.close(r); os.write(w, b'y'); os.close(w)")
        receiver.says(f"data, (r,), _, _ = recv_fds({through}, 9, 9)\ndata + rest(r)", b"xy")
    a.do("s.send(b'3')")
    server.says("s.recv(9)", b"3")


PARTNER = "wait_for_partner|fifo_open"


@case
def fifo_blocking():
    c.do("os.mkfifo(name)")
    for reader, writer in (a, b), (b, a), (c, a), (c, c2):
        reader.blocks("r = os.open(name, os.O_RDONLY)\nrest(r), os.close(r)", PARTNER)
        writer.do("w = os.open(name, os.O_WRONLY); os.write(w, b'reader first'); os.close(w)")
        reader.ends((b"reader first", None))
        writer.blocks("w = os.open(name, os.O_WRONLY)\nos.write(w, b'writer first'), os.close(w)", PARTNER)
        reader.says("r = os.open(name, os.O_RDONLY)\nrest(r), os.close(r)", (b"writer first", None))
        writer.ends((12, None))


@case
def fifo_races():
    a.do("os.mkfifo(name)")
    for n in range(300):
        agents = [a, b, c]
        reader, writer = agents[n % 3], agents[(n + 1 + n // 3 % 2) % 3]
        reader.start("with open(name) as f: text = f.read()\ntext")
        writer.do(f"with open(name, 'w') as f: f.write('{n}')")
        reader.ends(str(n))


@case
def fifo_not_blocking():
    a.do("os.mkfifo(name, 0o600)")
    b.says("os.open(name, os.O_WRONLY | os.O_NONBLOCK)", "ENXIO")
    a.says("r = os.open(name, os.O_RDONLY | os.O_NONBLOCK)\nos.read(r, 9)", b"")
    b.says("user(1002); os.open(name, os.O_WRONLY)", "EACCES")
    b.do("os.stat(name); os.access(name, os.W_OK); user(0); os.close(os.open(name, os.O_PATH))")
    a.says("polls(r, select.POLLIN, 100)", 0)
    b.do("w = os.open(name, os.O_WRONLY | os.O_NONBLOCK)")
    a.says("os.read(r, 9)", "EAGAIN")
    b.do("os.write(w, b'x'); os.close(w)")
    a.says("polls(r, 0), os.read(r, 9), os.read(r, 9), os.close(r)", (16, b"x", b"", None))
    b.says("os.open(name, os.O_WRONLY | os.O_NONBLOCK)", "ENXIO")
    b.blocks("w = os.open(name, os.O_WRONLY)", PARTNER)
    c.says("r = os.open(name, os.O_RDONLY | os.O_NONBLOCK)\nos.read(r, 9)", "EAGAIN")
    b.ends(None)


@case
def fifo_readers_come_and_go():
    a.do("os.mkfifo(name); r = os.open(name, os.O_RDWR)")
    b.do("w = os.open(name, os.O_WRONLY); os.write(w, b'12')")
    a.says("os.read(r, 1), os.close(r)", (b"1", None))
    a.says("r = os.open(name, os.O_RDONLY)\nos.read(r, 1), os.close(r)", (b"2", None))
    b.says("polls(w, 0), os.write(w, b'x')", "EPIPE")
    for reader in c, a:
        reader.do("r = os.open(name, os.O_RDONLY)")
        b.do("os.write(w, b'3')")
        reader.says("os.read(r, 9), os.close(r)", (b"3", None))
    b.says("until_error(lambda: os.write(w, b'x'))", "EPIPE")


@case
def fifo_keeps_what_was_written():
    """Every successful write reaches a reader while the writer stays, and none after it has closed."""
    a.do("os.mkfifo(name); r = os.open(name, os.O_RDONLY | os.O_NONBLOCK); os.set_blocking(r, True); got = b''")
    b.do("w = os.open(name, os.O_WRONLY); n = 0\ndef write():\n global n; os.write(w, b'%3999d\\n' % n); n += 1")

    def read_once():
        b.start("while True: write()")
        a.do("got += os.read(r, 10); os.close(r)")
        b.ends("EPIPE")

    for _ in range(3):
        read_once()
        if c.node != a.node:
            c.says("os.open(name, os.O_RDONLY)", "EBUSY")
        a.do("r = os.open(name, os.O_RDONLY)")
    count = b("os.close(w)\nn")
    a.says(f"list(map(int, (got + rest(r)).split())) == list(range({count}))", True)
    b.do("w = os.open(name, os.O_WRONLY)")
    read_once()
    b.blocks("os.close(w); w = os.open(name, os.O_WRONLY); os.write(w, b'new'); os.close(w)", PARTNER)
    a.says("r = os.open(name, os.O_RDONLY)\nrest(r), os.close(r)", (b"new", None))
    b.ends(None)


@case
def fifo_is_kept_by_another_writer():
    a.do("os.mkfifo(name); r = os.open(name, os.O_RDONLY | os.O_NONBLOCK); os.set_blocking(r, True)")
    c.do("w = os.open(name, os.O_WRONLY)")
    b.do("w = os.open(name, os.O_WRONLY); n = 0")
    b.start("while True: os.write(w, b'%3999d\\n' % n); n += 1")
    a.do("got = os.read(r, 10); os.close(r)")
    b.ends("EPIPE")
    count = b("os.close(w)\nn")
    a.do("r = os.open(name, os.O_RDONLY)")
    c.do("os.close(w)")
    a.says(f"list(map(int, (got + rest(r)).split())) == list(range({count})), os.close(r)", (True, None))


@apart
def fifo_opens_behind_a_full_pipe():
    """The close of the writer cannot be acknowledged until the new reader drains the pipe."""
    a.do("os.mkfifo(name); idle = os.open(name, os.O_RDWR); fcntl.fcntl(idle, fcntl.F_SETPIPE_SZ, 4096)")
    b.do("with open(name, 'wb') as f: f.write(bytes(20000))\n")
    a.says("len(open(name, 'rb').read(20000)), os.close(idle)", (20000, None))


@case
def fifo_atomic():
    a.do("os.mkfifo(name); r = os.open(name, os.O_RDONLY | os.O_NONBLOCK); os.set_blocking(r, True)")
    writers = {b: "b", c: "c", c2: "d"}
    for w in writers:
        w.do("w = os.open(name, os.O_WRONLY)")
    for w, letter in writers.items():
        w.start(f"for n in range(1500): os.write(w, b'%04d' % n + b'{letter}' * [4091, 1, 700, 3000][n % 4] + b'\\n')\n"
                "os.close(w)")
    a.says("lines = rest(r).split()\n[[l for l in lines if l[4:5] == x] == [b'%04d' % n + x * [4091, 1, 700, 3000][n % 4] "
           "for n in range(1500)] for x in (b'b', b'c', b'd')]", [True] * 3)
    for w in writers:
        w.ends(None)


@apart
def fifo_readers_on_two_nodes():
    a.do("os.mkfifo(name)")
    a.blocks("r = os.open(name, os.O_RDONLY)", PARTNER)
    b.says("os.open(name, os.O_RDONLY)", "EBUSY")
    c.do("w = os.open(name, os.O_WRONLY)")
    a.ends(None)
    b.says("os.open(name, os.O_RDWR)", "EBUSY")
    c.do("os.write(w, b'x')")
    a.says("os.read(r, 9), os.close(r)", (b"x", None))
    b.do("os.close(os.open(name, os.O_RDONLY))")


@apart
def fifo_of_each_node():
    own = Agent(b.node, shell=("localview", "sh", "-c", '"$@"; :', "-"))
    a.do("os.mkfifo(name); r = os.open(name, os.O_RDWR)")
    c.do("w = os.open(name, os.O_WRONLY)")
    own.do(f"r = os.open('{directory}/fifo_of_each_node', os.O_RDWR)")
    send = "with open(name, 'w') as f: f.write('%s')\n"
    for restart in False, True:
        if restart:
            kill(b.node, "iod")
        a.do("os.close(os.open(name, os.O_RDONLY))")
        b.do(send % "b"), c.do(send % "c"), c.do("os.write(w, b'w')")
        own.says("os.read(r, 9)", b"b")
        a.says("os.read(r, 1), os.read(r, 1)", (b"c", b"w"))
    own.do("os.close(r)")
    b.do(send % "b")
    a.says("os.read(r, 9)", b"b")


@apart
def fifo_moves_with_both_ends():
    daemon = Agent(a.node)
    daemon.do(f"name = '{directory}/fifo_moves_with_both_ends'; os.mkfifo(name); f = os.open(name, os.O_RDWR)")
    a.do("r = os.open(name, os.O_RDONLY)")
    refusal = subprocess.run(["migrate", b.node, str(daemon.pid)], capture_output=True, text=True).stderr
    assert str(a.pid) in refusal, refusal
    a.do("os.close(r)")
    for to in b, c, a:
        daemon.do("os.write(f, b'1')")
        daemon.move(to.node)
        daemon.says("os.write(f, b'2'), os.read(f, 1), os.read(f, 1), fcntl.fcntl(f, fcntl.F_GETFL) & 0o4003",
                    (1, b"1", b"2", os.O_RDWR))
        for other in a, b, c:
            other.says("os.open(name, os.O_RDONLY)", "EBUSY")  # it would miss what the daemon writes
            other.do("w = os.open(name, os.O_WRONLY); os.write(w, b'3'); os.close(w)")
            daemon.says("os.read(f, 9)", b"3")
    daemon.do("os.close(f)")
    b.says("until_error(lambda: os.close(os.open(name, os.O_WRONLY | os.O_NONBLOCK)))", "ENXIO")
    a.do("os.close(os.open(name, os.O_RDONLY | os.O_NONBLOCK))")


def kill(node, role, how="KILL"):
    subprocess.run(["onnode", node, "sh", "-c", f"kill -{how} $(localview pgrep -P 1 -xf 'ssi {role}')"], check=True)


@apart
def roles_die():
    a.do("l = bound(name); os.mkfifo(name + '.fifo')")
    for victim in a, b:
        b.do("s = connected(name)")
        a.do("s = l.accept()[0]")
        a.start("r = os.open(name + '.fifo', os.O_RDONLY)")
        b.do("w = os.open(name + '.fifo', os.O_WRONLY)")
        a.ends(None)
        kill(victim.node, "cfs")
        b.do("s.send(b'x'); os.write(w, b'y'); os.close(os.open(name + '.fifo', os.O_WRONLY)); connected(name)")
        a.says("s.recv(9), os.read(r, 9), l.accept()[0].recv(9)", (b"x", b"y", b""))
        kill(victim.node, "iod")
        b.do("s.send(b'x'); os.write(w, b'y'); s.shutdown(SHUT_WR)")
        a.says("rest(s.fileno()), os.read(r, 9), os.close(r), s.close()", (b"x", b"y", None, None))
        b.says("s.recv(9), polls(w, 0), os.close(w)", (b"", 8, None))
    for first, flags, second in (a, "O_RDONLY", b), (b, "O_WRONLY", a):
        first.blocks(f"os.close(os.open(name + '.fifo', os.{flags}))", PARTNER)
        kill(a.node, "iod"), kill(b.node, "iod")
        if first is a:
            c.says("os.open(name + '.fifo', os.O_RDONLY)", "EBUSY")
        second.do(f"os.close(os.open(name + '.fifo', os.O_RDONLY ^ os.O_WRONLY ^ os.{flags}))")
        first.ends(None)


@apart
def refused_after_restart():
    """The proxy that a restarted iod takes over must not accept for a listener that has closed."""
    a.do("l = bound(name, SOCK_STREAM); l.listen()")
    b.do("connected(name)")
    kill(b.node, "iod")
    a.do("l.close()")
    b.says("connected(name)", "ECONNREFUSED")


@apart
def fifo_reader_closes_after_restart():
    """A restarted iod cannot tell whether a reader that is running has completed its open."""
    a.do("os.mkfifo(name)")
    a.start("r = os.open(name, os.O_RDONLY)")
    b.do("w = os.open(name, os.O_WRONLY)")
    a.ends(None)
    kill(a.node, "iod")
    b.do("os.write(w, b'x')")
    a.do("os.read(r, 1); os.close(r); sum(range(5_000_000))")
    b.says("polls(w, 0), os.close(w)", (select.POLLERR, None))


@apart
def waiting_data_survives():
    """What iod holds for programs that are not reading outlives it."""
    pair()
    a.do("os.mkfifo(name + '.f'); r = os.open(name + '.f', os.O_RDWR); d = bound(name + '.d', SOCK_DGRAM)")
    b.do("w = os.open(name + '.f', os.O_WRONLY); n = 0; d = bound('', SOCK_DGRAM); d.sendto(b'', name + '.d')")
    b.start("while True: os.write(w, b'%3999d\\n' % n); n += 1")
    a.do("got = os.read(r, 10); os.close(r); to = d.recvfrom(9)[1]\nfor n in range(600): d.sendto(b'%d' % n, to)\nd.close()")
    b.ends("EPIPE")
    b.says("until_error(lambda: connected(name + '.d', SOCK_DGRAM))", "ECONNREFUSED")
    b.do("x, y = socketpair(); s.sendall(bytes(1 << 20)); send_fds(s, [b'x'], [y.fileno()]); y.close(); x.send(b'passed')")
    kill(a.node, "iod"), kill(b.node, "iod")
    a.do("r = os.open(name + '.f', os.O_RDONLY)")
    kill(a.node, "iod")
    a.do("s.sendall(bytes(1 << 20))")  # while the other direction is blocked
    b.says("len(s.recv(1 << 20, MSG_WAITALL)), s.close(), x.close()", (1 << 20, None, None))
    a.says("s.recv(1 << 20, MSG_WAITALL)\nrest(recv_fds(s, 1, 1)[1][0]), s.recv(1)", (b"passed", b""))
    b.says("[int(d.recv(9)) for _ in range(600)]", list(range(600)))
    count = b("os.close(w)\nn")
    a.says(f"list(map(int, (got + rest(r)).split())) == list(range({count})), os.close(r)", (True, None))


@apart
def fifo_data_in_journal():
    """A reader on a third node must not skip what was written while the first reader's iod was down."""
    a.do("os.mkfifo(name); r = os.open(name, os.O_RDONLY | os.O_NONBLOCK)")
    b.do("import termios; w = os.open(name, os.O_WRONLY); os.write(w, b'x')")
    a.says("polls(r, select.POLLIN)\nos.read(r, 9)", b"x")
    kill(a.node, "iod", "STOP")
    b.do("os.write(w, b'y')\nwhile any(fcntl.ioctl(w, termios.FIONREAD, bytes(4))): time.sleep(0.002)")
    a.do("os.close(r)")
    c.start("os.open(name, os.O_RDONLY | os.O_NONBLOCK)")
    kill(a.node, "iod")
    c.ends("EBUSY")
    a.says("r = os.open(name, os.O_RDONLY)\nos.read(r, 9), os.close(r)", (b"y", None))
    b.do("os.close(w)")


@case
def fifo_holds_many_lines():
    a.do("os.mkfifo(name); r = os.open(name, os.O_RDWR | os.O_NONBLOCK)")
    b.do("for _ in range(20):\n with open(name, 'w') as f: f.write('x')")
    a.says("os.write(r, bytes(40000)), os.close(r)", (40000, None))


@apart
def moves():
    server, client = Agent(a.node), Agent(b.node)
    for agent in server, client:
        agent.do(f"name = '{directory}/moves'")
    server.do("l = bound(name); d = bound(name + '.d', SOCK_DGRAM); os.mkfifo(name + '.fifo')\n"
              "r = os.open(name + '.fifo', os.O_RDONLY | os.O_NONBLOCK); os.set_blocking(r, True)")
    client.do("s = connected(name); w = os.open(name + '.fifo', os.O_WRONLY); d = connected(name + '.d', SOCK_DGRAM)")
    server.do("s = l.accept()[0]")
    for agent, to in (client, c), (server, b), (client, a), (server, c), (server, a), (client, b):
        client.do("s.send(b'1'); os.write(w, b'1')")
        agent.move(to.node)
        client.do("s.send(b'2'); os.write(w, b'2'); d.send(b'3')")
        server.says("s.recv(2, MSG_WAITALL), os.read(r, 1), os.read(r, 1), d.recv(9), s.send(b'4')",
                    (b"12", b"1", b"2", b"3", 1))
        client.says("s.recv(9)", b"4")
        for other in a, b, c:
            other.do("connected(name).send(b'5'); w = os.open(name + '.fifo', os.O_WRONLY); os.write(w, b'6'); os.close(w)")
            server.says("l.accept()[0].recv(9), os.read(r, 9)", (b"5", b"6"))
    client.do("os.close(w); s.close()")
    server.says("os.read(r, 9), s.recv(9), l.close()", (b"", b"", None))
    for other in a, b, c:
        other.says("until_error(lambda: connected(name))", "ECONNREFUSED")


@apart
def listeners_follow():
    server = Agent(a.node)
    server.do(f"name = '{directory}/listeners_follow'; user(1001, [1005]); l = bound(name); user(0)\n"
              "os.chown(name, 1001, 1005); os.chmod(name, 0o770)\n"
              "def serve():\n"
              "    while True:\n"
              "        with l.accept()[0] as s: s.sendall(s.recv(9))\n"
              "threading.Thread(target=serve, daemon=True).start()")
    for client in a, b, c:
        client.do("user(1002, [1005]); on, wrong = True, []\n"
                  "def ask():\n"
                  "    with connected(name) as s: s.send(b'x'); return s.recv(9), s.getpeername(), peer(s)[1:]\n"
                  "def keep_asking():\n"
                  "    while on:\n"
                  "        try: assert ask()[0] == b'x'; time.sleep(0.02)\n"
                  "        except Exception as e: wrong.append(repr(e))\n"
                  "asker = threading.Thread(target=keep_asking); asker.start()")
    for to in b, c, a, c, b:
        server.move(to.node)
        for client in a, b, c:
            client.says("ask()", (b"x", f"{directory}/listeners_follow", (1001, 1001)))
    for client in a, b, c:
        client.says("on = False; asker.join()\nwrong", [])
    server.do("other = bound(name + '2')")
    server.move(c.node)
    c.do("user(0); s = connected(name + '2'); send_fds(s, [b'x'], [os.memfd_create('no relay carries it')])")
    server.says("len(recv_fds(other.accept()[0], 9, 1)[1])", 1)


signal.signal(signal.SIGALRM, signal.default_int_handler)  # its traceback says where
directory, nodes, wanted = sys.argv[1], sys.argv[2:5], sys.argv[5:]
os.makedirs(directory)
os.chmod(directory, 0o1777)
a, b, c, c2 = [Agent(n) for n in nodes + nodes[-1:]]
for f, only_apart in cases:
    if (not wanted or f.__name__ in wanted) and not (only_apart and len(set(nodes)) == 1):
        print(f.__name__, flush=True)
        signal.alarm(int(os.environ.get("PATIENCE", 90)))
        for agent in a, b, c, c2:
            agent.do(f"user(0); name = '{directory}/{f.__name__}'")
        f()
print("all passed")
