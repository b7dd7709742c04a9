"""Checks the TCP and UDP sockets of a migrated process across faults.

It prints "ok N" after each check, and starts the next when /run/next.N exists. Usage: echoes.py CHECKS.
"""

import os
import select
import socket
import subprocess
import sys
import time

ADDRESS = ("10.85.0.1", 7002)


def serve() -> None:
    listener, udp = socket.create_server(("", ADDRESS[1])), socket.socket(type=socket.SOCK_DGRAM)
    udp.bind(ADDRESS)
    sockets = [listener, udp]
    print(flush=True)
    while True:
        for s in select.select(sockets, [], [])[0]:
            if s is listener:
                sockets.append(s.accept()[0])
            elif s is udp:
                s.sendto(*s.recvfrom(99))
            elif data := s.recv(99):
                s.sendall(data)
            else:
                sockets.remove(s)


def check(connections: list[socket.socket]) -> None:
    connections.append(socket.create_connection(ADDRESS))
    udp = socket.socket(type=socket.SOCK_DGRAM)
    udp.connect(ADDRESS)
    for s in connections + [udp]:
        s.send(word := os.urandom(8))
        assert s.recv(99) == word


def main() -> None:
    server = subprocess.Popen([sys.executable, __file__], stdout=subprocess.PIPE)
    assert server.stdout and server.stdout.readline()
    connections = [socket.create_connection(ADDRESS) for _ in range(40)]

    def migrate(node: str) -> None:
        check(connections)
        subprocess.run(["migrate", node, str(server.pid)], check=True, stdout=subprocess.DEVNULL)

    migrate("2")
    for n in range(int(sys.argv[1])):
        check(connections)
        print("ok", n, flush=True)
        while not os.path.exists(f"/run/next.{n}"):
            connections[0].send(b"x")  # keeps a packet in flight
            assert connections[0].recv(1) == b"x"
            time.sleep(0.001)
    migrate("3")
    migrate("1")
    check(connections)
    server.kill()
    server.wait()
    socket.create_server(ADDRESS)  # no placeholder remains
    socket.socket(type=socket.SOCK_DGRAM).bind(ADDRESS)


if sys.argv[1:]:
    main()
else:
    serve()
