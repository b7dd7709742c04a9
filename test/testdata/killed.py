"""killed.py CASE [ARGUMENT...] runs a case of TestKilledCommand on node 1."""

import os
import select
import signal
import socket
import subprocess as sp
import sys

from sysv import migrate, until

listener = socket.create_server(("10.85.0.1", 0))
ADDRESS = listener.getsockname()
# The command answers for as long as it runs.
COMMAND = [sys.executable, "-Sc", f"""import ctypes, os, signal, socket, sys
signal.signal(signal.SIGHUP, signal.SIG_IGN)
for node in sys.argv[1:]: assert ctypes.CDLL(None).syscall(0x5506, int(node)) == 0
s = socket.socket(); s.connect({ADDRESS}); s.send(b"%d" % os.getpid())
while s.send(s.recv(1)): pass"""]


def accept():
    command = listener.accept()[0]
    return command, int(command.recv(20))


def check_ended(command):
    try:
        command.send(b"x")
        assert not command.recv(1), "the command still runs"
    except ConnectionError:
        pass


def kill(argv):
    child = sp.Popen(argv)
    command, _ = accept()
    child.kill()
    assert child.wait() == -9
    check_ended(command)


def caller(*prefix):
    kill([*prefix, *COMMAND])


def migrating():
    """The home node has not heard of the commit, because its link to node 2 is slow."""
    kill(["onnode", "2", *COMMAND, "3"])


def daemon_pid(role):
    return int(sp.check_output(["localview", "pgrep", "-oP1", "-xf", "ssi " + role]))


def leaving():
    """The process is killed when it has just become a surrogate."""
    child = sp.Popen([*COMMAND, "2"])
    until(lambda: "python" not in os.readlink(f"/proc/.local/{child.pid}/exe"))
    until(lambda: "sleeping" in open(f"/proc/.local/{child.pid}/status").read())
    child.kill()
    assert child.wait() == -9
    while sp.call(["onnode", "2", "test", "-e", f"/proc/.local/{child.pid}"]) == 0:
        if select.select([listener], [], [], 0)[0]:
            command = listener.accept()[0]
            command.recv(20)
            check_ended(command)


def sibling():
    """Node 2 finds out by itself that a caller is gone. Other processes of its group get no signal."""
    other = sp.Popen(["onnode", "2", "cat"], stdin=sp.PIPE, stdout=sp.PIPE, bufsize=0)
    other.stdin.write(b"a"), other.stdout.read(1)
    child = sp.Popen(["onnode", "2", *COMMAND])
    command, _ = accept()
    node, rexecd = daemon_pid("node"), daemon_pid("rexecd")
    os.kill(rexecd, signal.SIGSTOP)
    try:
        os.kill(node, signal.SIGKILL)
        until(lambda: not os.path.exists(f"/proc/.local/{node}"))
        child.kill()
        assert not command.recv(1)
    finally:
        os.kill(rexecd, signal.SIGCONT)
    assert child.wait() == -9
    assert other.communicate(b"b")[0] == b"b", other.returncode


def pidfd():
    """The same lasts until the parent, which is on node 2, has stopped looking for its child."""
    daemon = daemon_pid("rexecd")
    if not os.fork():
        listener.close()
        gate, release = os.pipe()
        child = sp.Popen(["sh", "-c", 'read _; exec "$@" </dev/null', "-", *COMMAND, "2", "3"], stdin=gate)
        os.close(gate)
        fd = os.pidfd_open(child.pid)
        migrate(2)
        s = socket.create_connection(ADDRESS)
        s.recv(1), os.close(release), s.recv(1)
        signal.pidfd_send_signal(fd, signal.SIGKILL)
        s.send(b"%d" % child.wait())
        os._exit(0)
    parent = listener.accept()[0]
    parent.send(b"x")
    command, pid = accept()
    os.kill(daemon, signal.SIGSTOP)
    try:
        parent.send(b"x")
        until(lambda: "zombie" in open(f"/proc/.local/{pid}/status").read())
    finally:
        os.kill(daemon, signal.SIGCONT)
    assert parent.recv(2) == b"-9"
    check_ended(command)
    os.wait()


globals()[sys.argv[1]](*sys.argv[2:])
print("ok")
