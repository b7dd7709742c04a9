"""A job with raw, netlink and packet sockets, and a pending TCP connection; see TestJobTakesOtherSockets.

It writes its PID to the FIFO /srv/dialog. After each SIGUSR1 it checks its sockets, and writes "ok" or what is wrong.
After SIGUSR2 it accepts the connection, and becomes an ordinary user.
"""
import mmap, os, signal, socket, struct, traceback
from socket import AF_INET, AF_NETLINK, AF_PACKET, SOCK_DGRAM, SOCK_RAW

PROTOCOL, ETHERTYPE, SOL_PACKET, PACKET_RX_RING = 253, 0x88B5, 263, 5

raw = socket.socket(AF_INET, SOCK_RAW, PROTOCOL)
raw.bind(("127.0.0.9", 0))
first, second = (socket.socket(AF_NETLINK, SOCK_RAW, socket.NETLINK_USERSOCK) for _ in range(2))
first.bind((os.getpid(), 0)), second.connect((os.getpid(), 0))
packet, idle = socket.socket(AF_PACKET, SOCK_DGRAM, 0), socket.socket(AF_PACKET, SOCK_RAW, 0)
packet.bind(("lo", ETHERTYPE))
idle.setsockopt(SOL_PACKET, PACKET_RX_RING, struct.pack("4I", mmap.PAGESIZE, 1, mmap.PAGESIZE, 1))
ring = mmap.mmap(idle.fileno(), mmap.PAGESIZE)
listener = socket.create_server(("127.0.0.1", 0))
client = socket.create_connection(listener.getsockname())
for s in raw, first, packet, listener:
    s.settimeout(20)


def check():
    raw.sendto(b"raw", ("127.0.0.9", 0)), second.send(b"netlink"), packet.sendto(b"packet", ("lo", ETHERTYPE))
    assert (raw.recv(99)[20:], first.recv(99), packet.recv(99)) == (b"raw", b"netlink", b"packet")
    with open("/proc/self/maps") as maps:
        assert f"socket:[{os.fstat(idle.fileno()).st_ino}]" in maps.read()
    client.send(b"x")


def finish():
    accepted, name = listener.accept()
    assert (name, accepted.recv(99)) == (client.getsockname(), b"xxx")
    os.setuid(4242)


signals, answer = {signal.SIGUSR1: check, signal.SIGUSR2: finish}, os.getpid()
signal.pthread_sigmask(signal.SIG_BLOCK, signals)
while True:
    with open("/srv/dialog", "w") as f:
        print(answer, file=f)
    try:
        answer = signals[signal.sigwait(signals)]() or "ok"
    except Exception:
        answer = traceback.format_exc()
