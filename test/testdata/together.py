"""A parent and two children with one of each thing that processes have in common.

Its argument is an address of its node.
For each line that the parent reads they use all of them, and it prints "ok".
"""

import mmap
import os
import socket
import sys
import tempfile

memory = mmap.mmap(-1, 4096)
unlinked = tempfile.TemporaryFile(buffering=0)
named = open("/srv/together.py", "rb", buffering=0)
listener = socket.create_server((sys.argv[1], 0))
counter = os.eventfd(0)
answers, to_parent = os.pipe()


def serve(orders: socket.socket) -> None:
    """Does its part for each order, which comes with a descriptor."""
    while passed := socket.recv_fds(orders, 1, 1)[1]:
        memory[0] += 1
        unlinked.write(b"x")
        named.read(1)
        os.eventfd_write(counter, 1)
        with listener.accept()[0] as connection:
            connection.send(b"c")
        os.write(passed[0], b"p")
        os.close(passed[0])


def spawn(others: list[socket.socket]) -> socket.socket:
    ours, theirs = socket.socketpair()
    if os.fork() == 0:
        for s in [ours, *others]:
            s.close()
        os.close(answers)
        serve(theirs)
        os._exit(3)
    theirs.close()
    return ours


children: list[socket.socket] = []
for _ in range(2):
    children.append(spawn(children))
os.write(to_parent, b"w")  # it waits in the pipe during each move
done = 0
for _ in sys.stdin:
    for child in children:
        socket.send_fds(child, [b"o"], [to_parent])
        with socket.create_connection(listener.getsockname()) as client:
            assert client.recv(1) == b"c"
        done += 1
        assert os.read(answers, 1) + os.read(answers, 1) == b"wp"
        os.write(to_parent, b"w")
        assert (memory[0], unlinked.tell(), named.tell(), os.eventfd_read(counter)) == (done, done, done, 1)
    print("ok")
for child in children:
    child.close()
    assert os.wait()[1] == 3 << 8
