# echo.py is an echo server on TCP and UDP port 7 and on Unix sockets in /tmp. If a connection starts with "shut", it
# replies "bye" and then only reads. It prints a line once it listens.
import os, socket as s, threading


def beside(f, *args):
    threading.Thread(target=f, args=args).start()


def serve(c):
    with c:
        try:
            while b := c.recv(1 << 16):
                if b == b"shut":
                    c.sendall(b"bye"), c.shutdown(s.SHUT_WR)
                elif b != b"ignore":
                    c.sendall(b)
            if b == b"" and c.type == s.SOCK_STREAM:
                c.send(b"end")
                threading.Event().wait()
        except OSError:
            pass


def accept(listener):
    while True:
        beside(serve, listener.accept()[0])


def answer(d):
    while True:
        d.sendto(*d.recvfrom(1 << 16))


beside(accept, s.create_server(("::", 7), family=s.AF_INET6, dualstack_ipv6=True))
d = s.socket(s.AF_INET6, s.SOCK_DGRAM)
d.bind(("::", 7)), beside(answer, d)
os.seteuid(78)
for name, kind in (("/tmp/stream", s.SOCK_STREAM), ("/tmp/packets", s.SOCK_SEQPACKET)):
    u = s.socket(s.AF_UNIX, kind)
    u.bind(name), os.chmod(name, 0o777), u.listen(), beside(accept, u)
print("listens", flush=True)
