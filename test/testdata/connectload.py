"""connectload.py ROLE: connects sockets and opens FIFOs in loops. ROLE is server or client.

Every connection and every open carries one number. Each of the client's 12 flows creates a file in /run/flows after a
round, and runs until /run/enough exists. The name @datagrams and the port 7070 must be shared."""
import itertools, os, sys, threading, time, traceback
from socket import *

STREAMS = {"path": (AF_UNIX, "listener"), "abstract": (AF_UNIX, "\0streams"), "port": (AF_INET, ("127.0.0.1", 7070))}
CLIENTS, FIFOS, LAST = {"path": 3, "abstract": 2, "port": 2}, 4, b"last"


def start(f, *args): threading.Thread(target=f, args=args).start()


def repeat(name, exchange, *args):
    for n in itertools.count():
        text = LAST if os.path.exists("/run/enough") else b"%d" % n
        assert (got := exchange(text, *args)) == text, (name, text, got)
        if text == LAST: return
        open("/run/flows/" + name, "w").close()


def call(text, family, address):
    with socket(family) as s:
        s.connect(address), s.send(text)
        return s.recv(99)


def answer(name, listener):
    for _ in range(CLIENTS[name]):
        text = None
        while text != LAST:
            with listener.accept()[0] as s:
                assert (text := s.recv(99)), f"an empty connection to the {name}"
                s.send(text)


def read(name):
    with open(name, "rb") as f: return f.read()


def write(name, text):
    with open(name, "wb") as f: f.write(text)


def answer_fifo(i, text=None):
    while text != LAST:
        assert (text := read(f"ping{i}")), "a false end of file"
        write(f"pong{i}", text)


def answer_datagrams(s, text=None):
    while text != LAST:
        text, sender = s.recvfrom(99)
        s.sendto(text, sender)


threading.excepthook = lambda e: (traceback.print_exception(e.exc_value), os._exit(1))
os.chdir("/srv")
d = socket(AF_UNIX, SOCK_DGRAM)
if sys.argv[1] == "server":
    for i in range(FIFOS): os.mkfifo(f"ping{i}"), os.mkfifo(f"pong{i}"), start(answer_fifo, i)
    for name, (family, address) in STREAMS.items(): start(answer, name, create_server(address, family=family))
    d.bind("\0datagrams"), start(answer_datagrams, d)
else:
    d.bind("")
    while d.connect_ex("\0datagrams") or ":1B9E " not in open("/proc/net/tcp").read(): time.sleep(0.02)
    start(repeat, "datagrams", lambda text: d.send(text) and d.recv(99))
    for i in range(FIFOS): start(repeat, f"fifo{i}", lambda text, i: write(f"ping{i}", text) or read(f"pong{i}"), i)
    for name, count in CLIENTS.items():
        for i in range(count): start(repeat, f"{name}{i}", call, *STREAMS[name])
