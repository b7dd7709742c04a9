"""Passes descriptors through every kind of relayed socket; see TestRelaysPassDescriptors.

For each input line, the process sends a pipe through each socket to a helper that never migrates, and gets a socket
and a file back. It also uses all descriptors that it has received before, and prints "ok". For the line "inodes" it
prints whether its files are the original ones instead.
"""

import os
import socket
import struct
import sys
import threading

NAME, FILE = f"\0passing{os.getpid()}", f"/srv/passing{os.getpid()}"


def fail(error):
    print(repr(error), flush=True)
    os._exit(1)


def echo(end):
    while data := end.recv(99):
        end.send(data)


def answer(end):
    """Reads the pipe that it is sent, and replies with a socket that echoes, and with a file."""
    while True:
        data, control, _, _ = end.recvmsg(99, 999)
        if not data:
            return
        control = {kind: value for _, kind, value in control}
        with open(struct.unpack("i", control[socket.SCM_RIGHTS])[0], "rb") as pipe:
            data += pipe.read()
        ours, theirs = socket.socketpair()
        threading.Thread(target=echo, args=[ours], daemon=True).start()
        with theirs, open(FILE, "rb") as file:
            uid = struct.unpack("3i", control[socket.SCM_CREDENTIALS])[1]
            socket.send_fds(end, [b"%s %d" % (data, uid)], [theirs.fileno(), file.fileno()])


def serve(end):
    end.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
    threading.Thread(target=answer, args=[end], daemon=True).start()


def ask(end, send):
    source, sink = os.pipe()
    send([b"a"], [(socket.SOL_SOCKET, socket.SCM_RIGHTS, struct.pack("i", source))])
    os.close(source), os.write(sink, b"b"), os.close(sink)
    data, (passed, file), _, _ = socket.recv_fds(end, 99, 2)
    assert os.read(file, 9) == b"file"
    os.close(file)
    echoes.append(socket.socket(fileno=passed))
    return data


def helper():
    os.close(0)
    datagrams = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    datagrams.bind(NAME + "c"), datagrams.connect(NAME + "d")
    for end in [theirs for _, theirs in pairs] + [datagrams]:
        serve(end)
    while os.read(orders[0], 1):
        datagrams.send(b"hello")  # a named socket can only reply
        client = socket.socket(socket.AF_UNIX)
        client.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        client.connect(NAME)
        serve(client)
    os._exit(0)


threading.excepthook = lambda e: fail(e.exc_value)
with open(FILE, "w") as f:
    f.write("file")
pairs = [socket.socketpair(type=kind) for kind in (socket.SOCK_STREAM, socket.SOCK_SEQPACKET, socket.SOCK_DGRAM)]
orders, echoes = os.pipe(), []
listener, named = socket.create_server(NAME, family=socket.AF_UNIX), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
named.bind(NAME + "d")
os.setresuid(79, 79, 79)
if not os.fork():
    for end in [ours for ours, _ in pairs] + [listener, named]:
        end.close()
    os.close(orders[1])
    os._exit(0) if os.fork() else helper()
os.wait(), os.close(orders[0])
for _, theirs in pairs:
    theirs.close()


def identities():
    return [(s.st_ino, s.st_uid) for s in map(os.fstat, [orders[1]] + [ours.fileno() for ours, _ in pairs])]


original = identities()
for line in sys.stdin:
    if line == "inodes\n":
        print("original" if identities() == original else "substitutes", flush=True)
        continue
    os.write(orders[1], b"c")
    with listener.accept()[0] as accepted:
        for end in [ours for ours, _ in pairs] + [accepted]:
            assert (got := ask(end, end.sendmsg)) == b"ab 79", got
    assert named.recv(9) == b"hello"
    assert ask(named, lambda *message: named.sendmsg(*message, 0, NAME + "c")).startswith(b"ab ")
    for end in echoes:
        end.send(b"echo")
    assert all(end.recv(9) == b"echo" for end in echoes)
    print("ok", flush=True)
os._exit(42)
