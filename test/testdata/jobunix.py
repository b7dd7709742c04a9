"""A user's job with Unix sockets that have names; see TestJobTakesUnixSockets.

jobunix.py DIRECTORY writes its PID to the FIFO /srv/dialog. After each SIGUSR1 it reads and checks what waits in its
sockets, queues the same again, and writes what is wrong to the FIFO, or "ok".
jobunix.py crash SEED ROUNDS migrates that job between nodes 2 and 3 while rexecd is killed there.
"""
import errno, os, random, select, signal, socket, stat, struct, subprocess, sys, traceback
from socket import AF_UNIX, MSG_DONTWAIT, SOCK_DGRAM, SOCK_SEQPACKET, SOCK_STREAM, SOL_SOCKET

USER, DIRECTORY = 4242, sys.argv[1]
ABSTRACT = b"\0a\0" + DIRECTORY.encode()
wrong, cases = [], []


def expect(what, got, want):
    if got != want:
        wrong.append(f"{what}: got {got!r}, want {want!r}")


def error_of(call, *arguments):
    try:
        call(*arguments)
    except OSError as e:
        return errno.errorcode[e.errno]


def new(name=None, kind=SOCK_DGRAM, to=None):
    s = socket.socket(AF_UNIX, kind)
    if name is not None:
        s.bind(name)
    if to is not None:
        s.connect(to)
    return s


def queued(s):
    found = []
    while not error_of(lambda: found.append(s.recvfrom(999, MSG_DONTWAIT))):
        pass
    return found


def names(*sockets):
    return [(s.getsockname(), error_of(s.getpeername) or s.getpeername()) for s in sockets]


def peer(s):
    return struct.unpack("3i", s.getsockopt(SOL_SOCKET, socket.SO_PEERCRED, 12))[1:]


def path(name):
    return f"{DIRECTORY}/{name}"


def case(f):
    """Each step of a case checks what the previous one has prepared."""
    cases.append(f)


@case
def datagrams():
    server, abstract, auto = new(path("server")), new(ABSTRACT.ljust(108, b"\0")), new("")
    os.chmod(path("server"), 0o620)
    named, unnamed = new(path("client"), to=path("server")), new(to=path("server"))
    named.setsockopt(SOL_SOCKET, socket.SO_SNDBUF, 7000)
    everyone = server, abstract, auto, named, unnamed
    before = names(*everyone)
    while True:
        named.send(b"1"), unnamed.send(b"2"), abstract.sendto(b"3", path("server")), auto.sendto(b"4", path("server"))
        for name in path("gone"), ABSTRACT + b"\0gone":
            with new(name) as gone:
                gone.sendto(b"5", path("server"))
        os.unlink(path("gone"))
        server.sendto(b"6", auto.getsockname()), server.sendto(b"7", abstract.getsockname())
        server.sendto(b"8", path("client"))
        yield
        expect("names", names(*everyone), before)
        expect("server", queued(server), [(b"1", path("client")), (b"2", None), (b"3", abstract.getsockname()),
                                          (b"4", auto.getsockname()), (b"5", path("gone")),
                                          (b"5", ABSTRACT + b"\0gone")])
        expect("replies", [queued(s) for s in (auto, abstract, named)],
               [[(data, path("server"))] for data in (b"6", b"7", b"8")])
        expect("a third party", error_of(auto.sendto, b"x", path("client")), "EPERM")
        expect("SO_SNDBUF", named.getsockopt(SOL_SOCKET, socket.SO_SNDBUF), 14000)
        st = os.stat(path("server"))
        expect("file", (st.st_uid, st.st_gid, stat.S_IMODE(st.st_mode)), (USER, USER, 0o620))


@case
def connections():
    """Datagram sockets that are connected in a chain, to themselves, as a pair, and to one that is closed."""
    last = new(path("last"))
    middle = new(path("middle"))
    first = new(path("first"), to=path("middle"))
    middle.connect(path("last"))
    own = new(path("own"), to=path("own"))
    a, b = socket.socketpair(AF_UNIX, SOCK_DGRAM)
    a.bind(path("pair"))
    deaf = new(path("deaf"))
    deaf.shutdown(socket.SHUT_RD)
    everyone = first, middle, last, own, a, b
    before = names(*everyone)
    while True:
        middle.send(b"1"), own.send(b"2"), a.send(b"3"), b.send(b"4")
        with new(path("closed")):
            widow = new(to=path("closed"))
        os.unlink(path("closed"))
        yield
        expect("names", names(*everyone, widow), before + [("", path("closed"))])
        expect("queues", [queued(s) for s in (last, own, b, a)],
               [[(b"1", path("middle"))], [(b"2", path("own"))], [(b"3", path("pair"))], [(b"4", None)]])
        expect("credentials", peer(a), (USER, USER))
        expect("errors", [error_of(first.send, b"x"), error_of(widow.send, b"x"),
                          error_of(last.sendto, b"x", path("deaf"))], ["EPERM", "ECONNREFUSED", "EPIPE"])


@case
def unlinked():
    """Two sockets have had the same path. The clients are in another process."""
    servers, clients = [], []
    for _ in range(2):
        servers.append(new(path("unlinked")))
        clients.append(new(to=path("unlinked")))
        os.unlink(path("unlinked"))
    listener = new(path("unlinked"), SOCK_STREAM)
    listener.listen()
    os.unlink(path("unlinked"))
    ours, theirs = socket.socketpair()
    if os.fork() == 0:
        keep = sorted(s.fileno() for s in (theirs, *clients))
        for low, high in zip([2] + keep, keep + [999]):
            os.closerange(low + 1, high)
        while theirs.recv(1):
            for i, client in enumerate(clients):
                client.send(b"%d" % i)
            theirs.send(b"x")
        os._exit(0)
    for s in theirs, *clients:
        s.close()
    while True:
        ours.send(b"x"), ours.recv(1)
        yield
        expect("queues", [queued(s) for s in servers], [[(b"0", None)], [(b"1", None)]])
        expect("names", {s.getsockname() for s in (listener, *servers)}, {path("unlinked")})
        expect("file", os.path.exists(path("unlinked")), False)


@case
def only_bound():
    while True:
        wanted = (path("idle"), SOCK_STREAM), (ABSTRACT + b"idle", SOCK_SEQPACKET)
        idle = [new(*w) for w in wanted]
        yield
        for s, (name, kind) in zip(idle, wanted):
            expect("name", s.getsockname(), name)
            expect("before listen", error_of(new, None, kind, name), "ECONNREFUSED")
            s.listen()
            with s, new(None, kind, name) as client, s.accept()[0] as accepted:
                client.send(b"x")
                expect("data", accepted.recv(9), b"x")
        os.unlink(path("idle"))


@case
def pending():
    wanted = (path("listener"), SOCK_STREAM), (ABSTRACT + b"listener", SOCK_SEQPACKET)
    listeners = [new(*w) for w in wanted]
    for s in listeners:
        s.listen(3)
    while True:
        clients = [[new(None, kind, name), new("", kind, name), new(None, kind, name)] for name, kind in wanted]
        before = [names(*some) for some in clients]
        for some in clients:
            some[1].send(b"1"), some[2].send(b"2" * 3000), some[2].send(b"3")
            some[2].shutdown(socket.SHUT_WR)
        yield
        expect("names", [names(*some) for some in clients], before)
        for listener, some in zip(listeners, clients):
            some[0].send(b"0"), some[1].send(b"4")
            for client, data in zip(some, ([b"0"], [b"1", b"4"], [b"2" * 3000, b"3", b""])):
                expect("ready", select.select([listener], [], [], 0)[0], [listener])
                with client, listener.accept()[0] as accepted:
                    got = [accepted.recv(len(d) or 1, MSG_DONTWAIT) for d in data]
                    expect("connection", (got, accepted.getpeername(), peer(accepted), peer(client)),
                           (data, client.getsockname(), (USER, USER), (USER, USER)))
                    expect("more data", error_of(accepted.recv, 1, MSG_DONTWAIT), "EAGAIN" if data[-1] else None)
            expect("further connections", select.select([listener], [], [], 0)[0], [])


@case
def own_pair():
    ends = socket.socketpair()
    while True:
        yield
        expect("creator", {struct.unpack("3i", s.getsockopt(SOL_SOCKET, socket.SO_PEERCRED, 12)) for s in ends},
               {(os.getpid(), USER, USER)})


@case
def unconnected():
    while True:
        with new() as s:
            s.shutdown(socket.SHUT_WR)
            yield
            expect("shutdown", error_of(s.sendto, b"x", socket.MSG_NOSIGNAL, path("server")), "EPIPE")


def accepted():
    """Connections keep their names, and each end's user. One client has exited. This case begins as root."""
    ends = []
    for name, kind in (path("accepted"), SOCK_STREAM), (ABSTRACT + b"accepted", SOCK_SEQPACKET):
        with new(name, kind) as listener:
            listener.listen()
            if kind == SOCK_STREAM:
                os.chmod(name, 0o777)
            os.seteuid(USER)
            ends += new("", kind, name), listener.accept()[0]
            ends[-2].send(b"x")
            os.seteuid(0)
            ends += new(None, kind, name), listener.accept()[0]
            if (child := os.fork()) == 0:
                os.seteuid(USER + 1), new(None, kind, name), os._exit(0)
            os.waitpid(child, 0)
            ends.append(listener.accept()[0])
    os.unlink(path("accepted"))
    before = names(*ends), [peer(s) for s in ends]
    while True:
        yield
        expect("connections", (names(*ends), [peer(s) for s in ends]), before)
        expect("data", ends[1].recv(9, socket.MSG_PEEK), b"x")
        expect("client", struct.unpack("3i", ends[-1].getsockopt(SOL_SOCKET, socket.SO_PEERCRED, 12))[0], child)


def job():
    os.makedirs(DIRECTORY)
    os.chown(DIRECTORY, USER, USER)
    next(early := accepted())
    os.setgroups([]), os.setgid(USER), os.setuid(USER)
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
    running, done = [early] + [f() for f in cases], os.getpid()
    while True:
        for steps in running:
            try:
                next(steps)
            except Exception:
                wrong.append(traceback.format_exc())
        with open("/srv/dialog", "w") as f:
            print("\n".join(wrong) or done, file=f)
        done = "ok"
        signal.sigwait([signal.SIGUSR1])


def crash(seed, rounds):
    import crashpoints
    random.seed(seed)
    killers = crashpoints.Killers()
    with open("/srv/pid") as f:
        pid = f.read().strip()

    def run(*command):
        return subprocess.run(command, capture_output=True, text=True, timeout=crashpoints.TIMEOUT)

    def check():
        for node in "23":
            assert run("onnode", node, "true").returncode == 0  # waits for the restart
        os.kill(int(pid), signal.SIGUSR1)
        assert (answer := run("cat", "/srv/dialog").stdout) == "ok\n", answer
        return run("where_pid", pid).stdout.strip()

    def play(*point):
        moves = [run("migrate", "-j", "2", pid)] if check() != "2" else []
        assert check() == "2", moves
        calls = killers.during(lambda: moves.append(run("migrate", "-j", "3", pid)), *point)
        assert check() == "3" or calls["killed"], moves
        return calls

    # The source removes what the target has got, and the target connects and fills the sockets.
    for victim, names in (2, ["recvmmsg"]), (3, ["connect", "shutdown"]):
        calls = play(victim, "none", 1)
        for name in names:
            for number in sorted({1, calls[name] // 2, calls[name] - 3, calls[name] - 12}):
                if number > 0:
                    killers.crash(play, victim, name, number)
        killers.sample(play, victim, rounds)
    print(f"survived {killers.kills} crashes")


crash(*map(int, sys.argv[2:])) if sys.argv[1] == "crash" else job()
