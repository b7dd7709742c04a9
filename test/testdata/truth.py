"""truth.py CASE runs a case of TestOneTruth on node 1."""

import os
import signal
import subprocess as sp
import sys

from sysv import libc, migrate, until

# Stands for a system call that SIGKILL does not interrupt: a tracer holds the process in its exit for two seconds.
SLOW_EXIT = """import ctypes, os, signal, time
if os.fork(): signal.pause()
os.setsid()
assert ctypes.CDLL(None).ptrace(0x4206, os.getppid(), None, 0x40) == 0  # PTRACE_SEIZE, PTRACE_O_TRACEEXIT
print(flush=True), os.wait(), time.sleep(2), os.mkdir(f"/srv/ended.{os.getppid()}")"""


def start(script, *prefix, stdin=None):
    child = sp.Popen([*prefix, sys.executable, "-Suc", script], stdin=stdin, stdout=sp.PIPE)
    child.stdout.readline()
    return child


def slow_command():
    child = start(SLOW_EXIT, "onnode", "2")
    sp.check_call(["localview", "kill", "-9", str(child.pid)])
    assert child.wait() == -9 and os.path.exists(f"/srv/ended.{child.pid}")


def slow_child():
    child = start(SLOW_EXIT)
    pidfd = os.pidfd_open(child.pid)
    migrate(2)
    signal.pidfd_send_signal(pidfd, signal.SIGKILL)
    assert child.wait() == -9 and os.path.exists(f"/srv/ended.{child.pid}")


def unread_output():
    """The child has exited on node 3, but its surrogate is still writing to a full pipe."""
    child = start("import os; print(), input(), os.write(1, bytes(100000))", "onnode", "3", stdin=sp.PIPE)
    pidfd = os.pidfd_open(child.pid)
    holder = sp.Popen(["sleep", "999"], stdin=child.stdout, stdout=sp.DEVNULL, stderr=sp.DEVNULL)
    child.stdout.close(), child.stdin.write(b"\n"), child.stdin.close()
    until(lambda: sp.call(["onnode", "3", "test", "-e", f"/proc/.local/{child.pid}"]) == 1)
    migrate(2)
    signal.pidfd_send_signal(pidfd, signal.SIGKILL)
    assert child.wait(20) == -9
    until(lambda: sp.call(["onnode", "1", "test", "-e", f"/proc/.local/{child.pid}"]) == 1)
    holder.kill()


def kill_on_request():
    child = sp.Popen(["sleep", "9011"])
    pidfd = os.pidfd_open(child.pid)
    migrate(2)
    print("moved")
    with open("/run/kill", "w"):
        signal.pidfd_send_signal(pidfd, signal.SIGKILL)
        assert child.wait() == -9


def find(name):
    return int(sp.check_output(["localview", "pgrep", "-oP1", "-xf", "ssi " + name]))


def starting():
    """A command does not start while rexecd could not delay the caller's parent."""
    def connections():
        return open("/proc/net/unix").read().count("rexec")

    os.kill(daemon := find("rexecd"), signal.SIGSTOP)
    before = connections()
    killed, patient = (sp.Popen(["onnode", "2", "mkdir", "/srv/" + name]) for name in ("killed", "patient"))
    until(lambda: connections() >= before + 2)
    killed.kill(), killed.wait()
    os.kill(daemon, signal.SIGCONT)
    assert patient.wait() == 0 and not os.path.exists("/srv/killed")


def long_wait():
    """Callers wait until PID 1 has replaced a hung rexecd."""
    os.kill(find("rexecd"), signal.SIGSTOP)
    callers = [sp.Popen(["onnode", "2", "mkdir", "-v", f"/srv/late{i}"], stdout=sp.PIPE) for i in range(20)]
    results = [(caller.wait(), caller.stdout.read().count(b"late")) for caller in callers]
    assert results == [(0, 1)] * len(callers), results


def backlog():
    """rexecd crashes when it has taken more signals than it can send, because the node daemon is stopped."""
    child = start("""from _signal import *
pthread_sigmask(SIG_BLOCK, [40, 41]), print()
while sigwait([40, 41]) == 40: print(end="x")""", "onnode", "2")
    daemon, node_daemon = find("rexecd"), find("node")
    status = os.open(f"/proc/.local/{child.pid}/status", os.O_RDONLY)
    os.kill(node_daemon, signal.SIGSTOP)
    for _ in range(600):
        assert libc.sigqueue(child.pid, 40, None) == 0
    until(lambda: b"ShdPnd:\t0000000000000000" in os.pread(status, 9999, 0))
    os.kill(daemon, signal.SIGKILL), os.kill(node_daemon, signal.SIGKILL)
    os.kill(child.pid, 41)
    assert (count := len(child.stdout.read())) == 600, count


globals()[sys.argv[1]]()
print("ok")
