# bulk.py ADDRESS... connects to port 7 of each address. For each line of input, it sends 4 MiB through each connection
# and prints "ok" if the same bytes have returned.
import os, select, socket, sys

connections = [socket.create_connection((address, 7)) for address in sys.argv[1:]]
data = os.urandom(4 << 20)


def echoed(c):
    unsent, got = memoryview(data), bytearray()
    while len(got) < len(data):
        readable, writable, _ = select.select([c], [c] if unsent else [], [])
        if writable:
            unsent = unsent[c.send(unsent, socket.MSG_DONTWAIT) :]
        if readable:
            got += c.recv(1 << 20) or sys.exit("the connection has ended")
    return got == data


for line in sys.stdin:
    print("ok" if all(map(echoed, connections)) else "wrong data", flush=True)
