"""Keeps every kind of relay busy in both directions; see TestRelaysSurviveRexecd.

A child echoes what its parent sends. The parent prints the child's PID, and answers each SIGUSR1 with a number once
all channels have made progress. SIGUSR2 ends the traffic.
"""

import itertools
import os
import random
import signal
import socket
import threading
import time


def fail(error):
    print(repr(error), flush=True)
    os._exit(1)


def pipes(flags=0):
    there, back = os.pipe2(flags), os.pipe2(flags)
    return (back[0], there[1]), (there[0], back[1])


def sockets(kind):
    return [(end.detach(),) * 2 for end in socket.socketpair(type=kind)]


def finish(source, sink):
    if source == sink:
        socket.socket(fileno=os.dup(sink)).shutdown(socket.SHUT_WR)
    else:
        os.close(sink)


class Channel:
    def __init__(self, name, ends, largest, packets=False):
        self.name, (self.ours, self.theirs), self.largest, self.packets = name, ends, largest, packets
        self.window, self.sent, self.received, self.jobs = 64, 0, 0, [self.send, self.check]
        self.credit = threading.Semaphore(self.window)

    def messages(self):
        dice = random.Random(self.name)
        while True:
            at = dice.randrange(len(NOISE) - self.largest)
            yield NOISE[at:at + dice.randint(1, self.largest)]

    def echo(self):
        while data := os.read(self.theirs[0], self.largest):
            while data:
                data = data[os.write(self.theirs[1], data):]
        finish(*self.theirs)

    def send(self):
        for message in itertools.takewhile(lambda _: not stop, self.messages()):
            self.credit.acquire()
            self.sent += 1
            assert os.write(self.ours[1], message) == len(message)
        finish(*self.ours)

    def check(self):
        stream = open(self.ours[0], "rb", closefd=False)
        for message in self.messages():
            if not (data := os.read(self.ours[0], 1 << 17) if self.packets else stream.read(len(message))):
                break
            assert data == message, f"{self.name}: message {self.received} is wrong"
            self.received += 1
            self.credit.release()
        assert stop and self.received == self.sent, f"{self.name}: false end of file"


class Listener:
    """Makes one connection for each message."""

    def __init__(self):
        self.listener = socket.create_server("/tmp/listener", family=socket.AF_UNIX).detach()
        self.ours, self.theirs, self.received, self.window = (), (self.listener,), 0, 1
        self.jobs = [self.check]

    def echo(self):
        listener = socket.socket(fileno=self.listener)
        for number in itertools.count():
            with listener.accept()[0] as conn:
                if (data := conn.recv(99)) == b"end":
                    return
                assert data == b"%d" % number, f"listener: got {data} instead of {number}"
                conn.send(data)

    def ask(self, data):
        with socket.socket(socket.AF_UNIX) as conn:
            conn.connect("/tmp/listener")
            conn.send(data)
            return conn.recv(99)

    def check(self):
        while not stop:
            assert self.ask(data := b"%d" % self.received) == data, "listener: wrong answer"
            self.received += 1
        self.ask(b"end")


def use_file(busy):
    """Writes and reads a node-local file."""
    with open("/tmp/served", "w+b", 0) as file:
        while busy():
            data = NOISE[random.randrange(1000):][:random.randrange(1, 50000)]
            assert os.pwrite(file.fileno(), data, 0) == len(data)
            assert os.pread(file.fileno(), len(data), 0) == data, "file: wrong data"


def start(jobs):
    threads = [threading.Thread(target=job) for job in jobs]
    for thread in threads:
        thread.start()
    return threads


NOISE, SIGNALS, stop = os.urandom(1 << 20), {signal.SIGUSR1, signal.SIGUSR2}, False
threading.excepthook = lambda e: fail(e.exc_value)
signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
channels = [Channel("pipe", pipes(), 100000), Channel("lines", pipes(), 80),
            Channel("packet pipe", pipes(os.O_DIRECT), 4096, True),
            Channel("stream", sockets(socket.SOCK_STREAM), 100000),
            Channel("packets", sockets(socket.SOCK_SEQPACKET), 50000, True), Listener()]
child = os.fork()
for fd in {fd for c in channels for fd in (c.theirs if child else c.ours)}:
    os.close(fd)
if child == 0:
    threads = start(c.echo for c in channels)
    try:
        use_file(lambda: any(thread.is_alive() for thread in threads))
    except Exception as e:
        fail(e)
    os._exit(0)
threads = start(job for c in channels for job in c.jobs)
for number in itertools.count():
    for channel, goal in [(c, c.received + 2 * c.window) for c in channels]:
        while channel.received < goal:
            time.sleep(0.01)
    print(f"progress {number}" if number else f"{os.getpid()} {child}", flush=True)
    if stop := signal.sigwait(SIGNALS) == signal.SIGUSR2:
        break
for thread in threads:
    thread.join()
assert os.wait()[1] == 0
