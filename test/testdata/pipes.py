# pipes.py makes pipes, and starts a process that keeps their other ends. Both write lines to one of them all the time, which must not
# get mixed. For each line that it reads it sends packets there and back, and prints "ok". It ends with status 42.
import fcntl, os, sys, threading, time

lines, there, back = os.pipe(), os.pipe2(os.O_DIRECT), os.pipe2(os.O_DIRECT)
fcntl.fcntl(there[1], fcntl.F_SETPIPE_SZ, 1 << 18)
sizes, finish = (100, 4096, 3000, 7, 2049), False
threading.excepthook = lambda e: (print(repr(e.exc_value), flush=True), os._exit(1))


def write(letter):
    while not finish:
        for n in sizes:
            os.write(lines[1], letter * (n - 1) + b"\n")
    os.close(lines[1])


def echo():
    global finish
    while b := os.read(there[0], 9999):
        os.write(back[1], b)
    finish = True


def stay():
    for fd in 0, there[1], back[0]:
        os.close(fd)
    threading.Thread(target=write, args=[b"b"]).start(), threading.Thread(target=echo).start()
    counts = {b"a": 0, b"b": 0}
    for line in open(lines[0], "rb"):
        letter = line[:1]
        assert line == letter * (sizes[counts[letter] % len(sizes)] - 1) + b"\n", line[:9]
        counts[letter] += 1
        counts[letter] % 64 or time.sleep(0.001)  # so the pipe is full
    print("whole" if min(counts.values()) else counts, flush=True), os._exit(0)


if not os.fork():
    os._exit(0) if os.fork() else stay()
os.wait()
for fd in lines[0], there[0], back[1]:
    os.close(fd)
os.mkfifo(fifo := f"fifo{os.getpid()}")
ended = os.open(fifo, os.O_RDONLY | os.O_NONBLOCK)
with open(fifo, "w") as f:
    f.write("last"), os.set_blocking(ended, True)
(writer := threading.Thread(target=write, args=[b"a"])).start()
packets = [b"x" * n for n in sizes]
for p in packets:  # these wait within each move
    os.write(there[1], p)
for _ in sys.stdin:
    for p in packets:
        os.write(there[1], p)
    assert [os.read(back[0], 9999) for _ in packets] == packets
    assert fcntl.fcntl(there[1], fcntl.F_GETPIPE_SZ) == 1 << 18 and fcntl.fcntl(there[1], fcntl.F_GETFL) & os.O_DIRECT
    print("ok", flush=True)
finish = True
writer.join(), os.close(there[1])
while os.read(back[0], 9999):  # until the other has read all
    pass
assert [os.read(ended, 9), os.read(ended, 9)] == [b"last", b""]
os._exit(42)
