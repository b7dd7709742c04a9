# Once migrated, losses.py has a relay of each kind and a served file. Bytes written to descriptor 5 come back on 6,
# and its sockets connect to echo.py. Whenever /tmp/go exists, it uses them all and appends the results to /tmp/said.
import os, socket as s, threading, time


def echo():
    while True:
        with listener.accept()[0] as c:
            c.send(c.recv(9))


def use(f):
    try:
        return str(f())
    except OSError as e:
        return e.strerror


file, stream, listener = open("/tmp/own", "w+b", 0), s.socket(s.AF_UNIX), s.socket(s.AF_UNIX)
stream.connect("/tmp/stream"), listener.bind("/tmp/listener"), listener.listen(), threading.Thread(target=echo).start()
open("/tmp/pid", "w").write(str(os.getpid()))
while True:
    while not os.path.exists("/tmp/go"):
        time.sleep(0.01)
    os.remove("/tmp/go")
    said = (use(lambda: (os.write(5, b"pipe"), os.read(6, 9))[1]), use(lambda: (stream.send(b"unix"), stream.recv(9))[1]),
            use(lambda: (file.write(b"x"), os.pread(file.fileno(), 9, 0))[1]))
    print(*said, sep=", ", file=open("/tmp/said", "a"), flush=True)
