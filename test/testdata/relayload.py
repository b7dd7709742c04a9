"""relayload.py ROLE: busy sockets and FIFOs whose every byte is checked. ROLE is server, client or writer.

Each flow creates a file in /run/flows whenever it has received data, and runs until /run/enough exists."""
import itertools, os, random, struct, sys, threading, time, traceback, zlib
from socket import *

NOISE, HEAD = random.randbytes(200000), struct.Struct("IIII")  # writer, number, size, checksum
LAST = 1 << 31


def send(write, sizes, writer=0):
    for n in itertools.count():
        last = os.path.exists("/run/enough")
        body = NOISE[n % 999:n % 999 + random.choice(sizes)]
        write(HEAD.pack(writer, n | LAST * last, len(body), zlib.crc32(body)) + body)
        if last: return


def check(name, read, writers=1):
    counts = {}
    while writers:
        writer, n, size, checksum = HEAD.unpack(read(HEAD.size))
        assert n & ~LAST == counts.get(writer, 0) and zlib.crc32(read(size)) == checksum, (name, writer, n, counts)
        counts[writer], writers = n + 1, writers - n // LAST
        if n % 20 == 0: open(f"/run/flows/{name}{writer}", "w").close()
    assert read(1) == b"", name


def start(f, *args, daemon=False): threading.Thread(target=f, args=args, daemon=daemon).start()


def stream(name, s):
    start(lambda: (send(s.sendall, [0, 9, 5000, 150000]), s.shutdown(SHUT_WR)))
    start(check, name, s.makefile("rb").read)


def packets(s):
    """The header and the body, which may be empty, are separate packets."""
    start(lambda: (send(lambda b: (s.send(b[:HEAD.size]), s.send(b[HEAD.size:])), [0, 9, 70000]), s.shutdown(SHUT_WR)))
    start(check, "packets", lambda _: s.recv(80000))


def datagrams(name, own):
    """Echoes come in bursts that exceed the socket's queue."""
    s = socket(AF_UNIX, SOCK_DGRAM)
    s.bind(own)
    for n in rounds(name):
        burst = [b"%d %d" % (n, i) + NOISE[:i * 99] for i in range(40)]
        for data in burst: s.sendto(data, "datagrams")
        assert [s.recv(9999) for _ in burst] == burst, name
    s.sendto(b"", "datagrams")


def echo(s, clients):
    while clients:
        data, to = s.recvfrom(9999)
        if data: s.sendto(data, to)
        else: clients -= 1


def pass_pipes(s):
    for n in rounds("pipes"):
        (r, w), (r2, w2) = os.pipe(), os.pipe()
        send_fds(s, [b"x"], [r, w2]), os.write(w, b"%d" % n), os.close(r), os.close(w), os.close(w2)
        with open(r2, "rb") as f: assert f.read() == b"%d" % n, "pipes"
    s.close()


def join_pipes(s):
    while ends := recv_fds(s, 1, 2)[1]:
        with open(ends[0], "rb") as r, open(ends[1], "wb") as w: w.write(r.read())


def pass_files(s):
    """iod itself serves /dev/shm."""
    shm, file = [os.open(name, os.O_RDWR | os.O_CREAT | os.O_NONBLOCK) for name in ("/dev/shm/passed", "passed")]
    for n in rounds("files"):
        os.lseek(file, n, os.SEEK_SET), send_fds(s, [b"x"], [file] + [shm] * 20)
        assert s.recv(99) == b"%d" % n, "files"
    s.close()


def tell_offsets(s):
    while files := recv_fds(s, 1, 21)[1]:
        s.send(b"%d" % os.lseek(files[0], 0, os.SEEK_CUR))
        for fd in files: os.close(fd)


def reopen():
    """Closes a FIFO with data in flight, which the next open must get."""
    rest, numbers = b"", itertools.count()
    for _ in rounds("reopened"):
        with open("reopened", "rb", buffering=0) as f:
            *lines, rest = (rest + b"".join(f.read(30000) for _ in range(30))).split(b"\n")
        for line, n in zip(lines, numbers): assert int(line) == n, ("reopened", int(line), n)


def write_despite_epipe():
    f, n = open("reopened", "wb", buffering=0), 0
    while True:
        try: n += f.write(b"%3999d\n" % n) // 4000
        except BrokenPipeError: time.sleep(0.003)
        if n % 20 == 0: time.sleep(0.002)  # slower than the reader, so that the leftover stays small


def rounds(name):
    for n in itertools.takewhile(lambda _: not os.path.exists("/run/enough"), itertools.count()):
        yield n
        open("/run/flows/" + name, "w").close()


def fifo(name, sizes, writer=0):
    f = open(name, "wb", buffering=0)
    start(lambda: (send(f.write, sizes, writer), f.close()))


threading.excepthook = lambda e: (traceback.print_exception(e.exc_value), os._exit(1))
os.chdir("/srv")
role, s, p = sys.argv[1], socket(AF_UNIX), socket(AF_UNIX, SOCK_SEQPACKET)
if role == "server":
    s.bind("stream"), s.listen(), p.bind("packets"), p.listen()
    d = socket(AF_UNIX, SOCK_DGRAM)
    d.bind("datagrams"), start(echo, d, 2)
    start(reopen, daemon=True)
    start(check, "bulk", open("bulk", "rb").read)
    start(check, "lines", open("lines", "rb").read, 2)
    s = s.accept()[0]
    start(join_pipes, socket(fileno=recv_fds(s, 1, 1)[1][0])), stream("stream", s), packets(p.accept()[0])
    start(tell_offsets, p.accept()[0])
elif role == "client":
    fifo("bulk", [9, 150000]), fifo("lines", [0, 9, 900, 4080])  # these wait for the server
    start(write_despite_epipe, daemon=True)
    s.connect("stream"), p.connect("packets")
    ours, theirs = socketpair()
    send_fds(s, [b"x"], [theirs.fileno()]), theirs.close()
    start(datagrams, "abstract", ""), start(datagrams, "path", "/run/replies")
    start(pass_pipes, ours), stream("stream", s), packets(p)
    p = socket(AF_UNIX, SOCK_SEQPACKET)
    p.connect("packets"), start(pass_files, p)
else:
    fifo("lines", [9, 3000], 1)
