"""Processes outside a job use its datagram socket; see TestJobSocketHasOtherUsers. It runs on node 1."""
import contextlib, os, signal, socket, subprocess, threading
from socket import AF_UNIX, SOCK_DGRAM

NAME = "/run/receiver"
JOB = f"""
import os, signal, socket
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
s = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM); s.bind("{NAME}")
def say(what):
    with open("/srv/dialog", "w") as f: print(what, file=f)
say(os.getpid())
while signal.sigwait([signal.SIGUSR1]):
    say([data for data in iter(lambda: s.recv(99), b"end")])
"""


def hear():
    with open("/srv/dialog") as f:
        return eval(f.read())


def migrate():
    return subprocess.run(["migrate", "-j", "2", str(pid)], capture_output=True, text=True).stderr


def expect_refusal(text):
    assert text in (error := migrate()), error


def expect_queue(*want):
    os.kill(pid, signal.SIGUSR1)
    with socket.socket(AF_UNIX, SOCK_DGRAM) as s:
        s.sendto(b"end", NAME)
    assert (got := hear()) == list(want), got


subprocess.run(["setsid", "-f", "/usr/bin/python3", "-Sc", JOB], stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL,
               stderr=subprocess.DEVNULL)
pid = hear()

with socket.socket(AF_UNIX, SOCK_DGRAM) as s:
    s.connect(NAME)
    s.send(b"connected")
    expect_refusal("a socket outside the job is connected to " + NAME)
expect_queue(b"connected")

with socket.socket(AF_UNIX, SOCK_DGRAM) as s:
    s.bind("/run/sender")
    s.sendto(b"question", NAME)
    expect_refusal("a datagram from /run/sender, which a reply would not reach")
expect_queue(b"question")

with socket.socket(AF_UNIX, SOCK_DGRAM) as s:
    for data in b"a", b"", b"b":
        s.sendto(data, NAME)
    for _ in range(2):
        expect_refusal("has an empty datagram")
expect_queue(b"a", b"", b"b")

subprocess.run(["onnode", "2", "touch", NAME], check=True)
expect_refusal("already exists")
subprocess.run(["onnode", "2", "rm", NAME], check=True)

# The sender has no room when the job is described, so its next datagrams arrive after that.
sent, s = [], socket.socket(AF_UNIX, SOCK_DGRAM)
s.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1)


def send(flags):
    with contextlib.suppress(BlockingIOError, BrokenPipeError, FileNotFoundError, ConnectionRefusedError):
        while True:
            s.sendto(data := b"%d" % len(sent), flags, NAME)
            sent.append(data)


send(socket.MSG_DONTWAIT)
sender = threading.Thread(target=send, args=[0])
sender.start()
assert not (error := migrate()), error
sender.join()
assert sent
os.kill(pid, signal.SIGUSR1)
# A job moves again only when it has all that was sent to its previous node.
while "try again" in (error := subprocess.run(["migrate", "--dry-run", "-j", "1", str(pid)], capture_output=True,
                                              text=True).stderr):
    pass
assert not error, error
subprocess.run(["onnode", "2", "/usr/bin/python3", "-Sc",
                f"import socket; socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM).sendto(b'end', '{NAME}')"], check=True)
assert (got := hear()) == sent, (got, sent)
print("ok")
