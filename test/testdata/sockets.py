# sockets.py HOST has one socket of each kind, toward echo.py on this machine and on HOST, and keeps some of them busy. Its
# descriptor 5 is a pipe whose bytes come back by 6. For each line that it reads it checks all, and prints "ok". It sends back what
# comes to its ports 4711 of TCP and UDP. At the end of its input it checks what can be checked once, and ends with status 42.
import fcntl, os, select, socket as s, struct, sys, threading, time

host, finish, rounds = sys.argv[1], False, {}
threading.excepthook = lambda e: (print(e.thread.name, repr(e.exc_value), flush=True), os._exit(1))


def beside(name, f, *args):
    t = threading.Thread(target=f, args=args, name=name, daemon=True)
    t.start()
    return t


def take(read, n):
    b = b""
    while len(b) < n:
        more = read(n - len(b))
        assert more, "it has ended"
        b += more
    return b


def piece(i):
    return struct.pack("q", i) * 4001


def bulk(name, write, read):
    """Keeps both directions full, and checks each byte."""
    def writer():
        i = 0
        while not finish:
            write(piece(i := i + 1))
        write(piece(0))

    def reader():
        while (b := take(read, len(piece(0)))) != piece(0):
            rounds[name] += 1
            assert b == piece(rounds[name])
            time.sleep(0.002)

    rounds[name] = 0
    beside(name, writer)
    return beside(name, reader)


def unix(path, kind):
    c = s.socket(s.AF_UNIX, kind)
    c.connect(path)
    return c


def serve():
    while True:
        with listener.accept()[0] as c:
            c.sendall(c.recv(99) + b" from " + c.getpeername()[0].encode())


def answer():
    while True:
        server.sendto(*server.recvfrom(99))


far, near, six, unread, theirs, ours = (s.create_connection((a, 7)) for a in (host, "127.0.0.1", "::1", host, host, host))
stream, packets = unix("/tmp/stream", s.SOCK_STREAM), unix("/tmp/packets", s.SOCK_SEQPACKET)
for c in far, near:
    c.setsockopt(s.SOL_SOCKET, s.SO_RCVBUF, 1 << 20)
busy = [bulk(n, c.sendall, c.recv) for n, c in (("far", far), ("near", near), ("stream", stream))]
pipe = open(5, "wb")  # which writes the rest if a call returns early
busy.append(bulk("pipe", lambda b: (pipe.write(b), pipe.flush()), open(6, "rb", 0).read))
six.setsockopt(s.SOL_TCP, s.TCP_NODELAY, 1), six.setsockopt(s.SOL_SOCKET, s.SO_KEEPALIVE, 1), six.setsockopt(s.SOL_TCP, s.TCP_KEEPIDLE, 77)
unread.send(b"unread"), theirs.send(b"shut"), ours.shutdown(s.SHUT_WR), packets.send(b"one"), packets.send(b"two")
listener = s.create_server(("::", 4711), family=s.AF_INET6, dualstack_ipv6=True)
client = s.create_connection(("127.0.0.1", 4711))
accepted = listener.accept()[0]
server, connected, waiting, fresh = (s.socket(type=s.SOCK_DGRAM) for _ in range(4))
server.bind(("", 4711)), connected.connect((host, 7)), waiting.sendto(b"waits", (host, 7))
beside("listener", serve), beside("server", answer)

os.seteuid(77)  # the peer credentials of the following sockets
pairs = [s.socketpair(type=kind) for kind in (s.SOCK_STREAM, s.SOCK_DGRAM, s.SOCK_SEQPACKET)]
for a, b in pairs:
    a.send(b"ab"), a.send(b"c"), b.send(b"back")
pairs[0][1].shutdown(s.SHUT_WR)
widow, gone = s.socketpair()
os.seteuid(0)
gone.send(b"last"), gone.close()
direct = os.pipe2(os.O_DIRECT)
os.write(direct[1], b"ab"), os.write(direct[1], b"c")
epoll = select.epoll()
epoll.register(six, select.EPOLLIN)


def facts():
    options = ((s.SOL_TCP, s.TCP_NODELAY), (s.SOL_TCP, s.TCP_KEEPIDLE), (s.SOL_SOCKET, s.SO_KEEPALIVE), (s.SOL_SOCKET, s.SO_REUSEADDR))
    return ([(c.getsockname(), c.getpeername()) for c in (far, near, six, connected, stream, packets)],
            [c.getsockname() for c in (listener, server, waiting, fresh)], [c.getsockopt(*o) for c in (six, listener) for o in options],
            [c.getsockopt(s.SOL_SOCKET, s.SO_PEERCRED, 12)[4:] for c in (stream, widow, pairs[0][0])],
            [fcntl.fcntl(c, fcntl.F_GETFL) & os.O_NONBLOCK for c in (far, listener, server, stream, 5, 6)])


was = facts()
for line in sys.stdin:
    for name, before in list(rounds.items()):
        while rounds[name] < before + 20:
            time.sleep(0.005)
    six.send(b"six"), connected.send(b"udp"), client.send(b"self")
    assert accepted.recv(9) == b"self"
    assert epoll.poll() and six.recv(9) == b"six" and connected.recv(9) == b"udp"
    assert facts() == was, (facts(), was)
    print("ok", flush=True)

finish = True
for t in busy:
    t.join()
theirs.send(b"ignore")
assert (unread.recv(9), theirs.recv(9), theirs.recv(9), ours.recv(9), waiting.recv(9)) == (b"unread", b"bye", b"", b"end", b"waits")
assert (packets.recv(9), packets.recv(9), widow.recv(9), widow.recv(9)) == (b"one", b"two", b"last", b"")
assert [(b.recv(9), a.recv(9)) for a, b in pairs] == [(b"abc", b"back"), (b"ab", b"back"), (b"ab", b"back")] and pairs[0][0].recv(9) == b""
assert os.read(direct[0], 9) == b"ab"
os._exit(42)
