# "named.py serve" answers requests on named Unix sockets, but only after its first input line. For each line it checks
# the sockets' names and prints "ok". "named.py ask" is the client: it sends requests over new and existing
# connections, and checks the replies. Both exit with status 42.
import os, socket as s, struct, sys, threading

names = {"/tmp/n/stream": s.SOCK_STREAM, "\0packets": s.SOCK_SEQPACKET, "/tmp/n/datagrams": s.SOCK_DGRAM, "\0datagrams": s.SOCK_DGRAM}
threading.excepthook = lambda e: (print(repr(e.exc_value), flush=True), os._exit(1))


def beside(f, *args):
    threading.Thread(target=f, args=args, daemon=True).start()


def text(name):
    return name if isinstance(name, str) else name.decode()


def talk(c):
    with c:
        while b := c.recv(99):
            user = struct.unpack("3i", c.getsockopt(s.SOL_SOCKET, s.SO_PEERCRED, 12))[1]
            c.send(b"%s %d %a" % (b, user, text(c.getsockname())))


def serve(c):
    while c.type != s.SOCK_DGRAM:
        beside(talk, c.accept()[0])
    while True:
        c.sendto(*c.recvfrom(1 << 18))


def server():
    os.makedirs("/tmp/n", exist_ok=True), os.chmod("/tmp/n", 0o777), os.umask(0)
    sockets = [s.socket(s.AF_UNIX, kind) for kind in names.values()]
    for c, name in zip(sockets, names):
        c.bind(name), c.type == s.SOCK_DGRAM or c.listen(9)
    print("listens", flush=True)
    for i, _ in enumerate(sys.stdin):
        for c in sockets * (i == 0):
            beside(serve, c)
        assert [text(c.getsockname()) for c in sockets] == list(names)
        print("ok", flush=True)


def question(name, n):
    c = s.socket(s.AF_UNIX, names[name])
    if c.type == s.SOCK_DGRAM:
        c.bind(f"/tmp/n/client{n}" if name[0] == "/" else "")
    c.connect(name), c.send(b"%d" % n)
    return c, name, n


def answer(c, name, n):
    assert c.recv(99) == (b"%d" % n if c.type == s.SOCK_DGRAM else b"%d 79 %a" % (n, name))
    assert text(c.getpeername()) == name


def busy():
    """Asks all the time, so also within each move."""
    n = 100
    while not finish:
        for name in names:
            answer(*question(name, n := n + 1))
        for c, name, m in old:
            c.send(b"%d" % m), answer(c, name, m)
        old[-1][0].send(large := os.urandom(150000))
        assert old[-1][0].recv(1 << 18) == large
        rounds.release()


def client():
    global old, finish, rounds
    os.seteuid(79)
    old, finish, rounds = [question(name, n) for n in range(3) for name in names], False, threading.Semaphore(0)
    print("waits", flush=True)
    for q in old:
        answer(*q)
    (t := threading.Thread(target=busy)).start()
    for _ in sys.stdin:
        while rounds.acquire(blocking=False):
            pass
        rounds.acquire(), rounds.acquire(), print("ok", flush=True)
    finish = True
    t.join()


server() if sys.argv[1] == "serve" else client()
os._exit(42)
