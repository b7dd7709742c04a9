"""Kills rexecd in chosen system calls while it serves a command; see TestRexecdKilledInCalls.

commandcrashes.py killer NODE                as in crashpoints.py
commandcrashes.py driver SEED ROUNDS CASES   runs the cases that match, each with ROUNDS additional random crashes
"""

import ctypes
import fcntl
import os
import random
import re
import signal
import socket
import subprocess as sp
import sys
import tempfile
import termios

import crashpoints
import sysv
from crashpoints import TIMEOUT, libc, read

TRANSFERS = {0: "read", 1: "write", 8: "lseek", 275: "splice", 327: "read", 328: "write"}
OTHERS = {3: "close", 42: "connect", 46: "sendmsg", 47: "recvmsg", 48: "shutdown", 74: "fsync", 307: "sendmmsg",
          319: "memfd_create", 424: "signal", 435: "clone3", 438: "pidfd_getfd"}
FILES = {"/tmp/": "file", "pipe:": "pipe", "socket:": "socket", "/dev/pt": "tty", "/dev/tty": "tty"}
LINES = [b"line %06d\n" % n for n in range(4)]
entered = {}


def peek(tid, address, size):
    try:
        with open(f"/proc/{tid}/mem", "rb") as memory:
            return os.pread(memory.fileno(), size, address)
    except OSError:
        return b""


def call_name(tid):
    """Names a call of the daemon or a helper when it has taken effect, but has not returned.

    Transfers are named by their file, or "line" if they have moved one of LINES.
    """
    info = (ctypes.c_uint64 * 11)()
    libc.ptrace(0x420E, tid, ctypes.sizeof(info), ctypes.addressof(info))
    if info[0] & 255 == 1:
        entered[tid] = info[3:7]
        return None
    number, fd, argument, size = entered.pop(tid, [None] * 4)
    if (number, argument, info[3]) == (424, 40, 0):
        return "queue"
    if number in (62, 424) and argument in (signal.SIGINT, signal.SIGCONT):
        return "interrupt"
    if number == 42 and b"iod" in peek(tid, argument, size):
        return "iod"
    if number == 101 and fd == 24 and crashpoints.injected_call(argument) == "semop":
        return "semop"
    if number == 247 and peek(tid, size + 24, 4) == bytes([40, 0, 0, 0]):  # si_status
        return "catch"
    if number not in TRANSFERS:
        return OTHERS.get(number)
    try:
        path = os.readlink(f"/proc/{tid}/fd/{fd}")
    except OSError:
        return None
    kind = next((kind for start, kind in FILES.items() if path.startswith(start)), None)
    line = info[3] == len(LINES[0]) and (number == 1 or number == 0 and size > info[3])  # and not a frame
    return kind and TRANSFERS[number] + "-" + ("line" if line else kind)


def start(script, *flags, **options):
    return sp.Popen(["onnode", *flags, "2", "sh", "-c", script + "\nexit 7"], bufsize=0, **options)


def expect(got, want):
    assert got == want, f"got {got!r:.200}, want {want!r:.200}"


def finish(command):
    expect(command.wait(TIMEOUT), 7)


def write_lines(output):
    """Has a command write each line separately."""
    command = start('while read l; do echo "$l"; echo >&2; done', stdin=sp.PIPE, stdout=output, stderr=sp.PIPE,
                    user=4242, cwd="/")
    for line in LINES:
        command.stdin.write(line)
        expect(read(command.stderr.fileno(), 1), b"\n")
    command.stdin.close()
    finish(command)


def file():
    with tempfile.TemporaryFile(random.choice(["w+b", "a+b"])) as f:
        write_lines(f)
        expect(os.pread(f.fileno(), 999, 0), b"".join(LINES))


def pipe():
    r, w = os.pipe()
    write_lines(w)
    os.close(w)
    expect(read(r, 999), b"".join(LINES))


def echo(ours, theirs):
    with ours:
        with theirs:
            command = start("cat", stdin=theirs, stdout=theirs)
        for line in LINES:
            ours.send(line)
            expect(read(ours.fileno(), len(line)), line)
        ours.shutdown(socket.SHUT_WR)
        expect(read(ours.fileno(), 1), b"")
        finish(command)


def tcp():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        echo(socket.create_connection(listener.getsockname()), listener.accept()[0])


def packets():
    echo(*socket.socketpair(type=socket.SOCK_SEQPACKET))


def typing(*flags):
    master, slave = os.openpty()
    command = start("cat; echo end; cat", *flags, stdin=slave, stdout=sp.PIPE, start_new_session=True,
                    preexec_fn=lambda: fcntl.ioctl(slave, termios.TIOCSCTTY, 0))
    for keys in *LINES[:2], b"\4", *LINES[2:]:
        os.write(master, keys)
        want = keys.replace(b"\4", b"end\n")
        expect(read(command.stdout.fileno(), len(want)), want)
    os.write(master, b"\4")
    expect(read(command.stdout.fileno(), 1), b"")
    finish(command)
    os.close(master)
    os.close(slave)


def descendant():
    """The command also leaves most of its input for the next reader."""
    with tempfile.TemporaryFile(buffering=0) as f:
        os.pwrite(f.fileno(), b"".join(LINES) * 999, 0)
        command = start("read l; echo a; (while kill -0 $$; do sleep 0.01; done; sleep 0.1; seq 3) 2>&- &",
                        stdin=f, stdout=sp.PIPE)
        finish(command)
        expect(f.tell(), len(LINES[0]))
        expect(read(command.stdout.fileno(), 99), b"a\n1\n2\n3\n")


def unplaced():
    command = start(f"mkdir /run/ran.{os.urandom(8).hex()} && cat", "-l", stdin=sp.PIPE, stdout=sp.PIPE)
    expect(command.communicate(LINES[0], TIMEOUT)[0], LINES[0])
    finish(command)


def signals(limit=1000):
    """The command counts real-time signals. With a low limit, rexecd has to hold some of them.

    It needs its own user ID. The nodes of a lab share a kernel, which would charge the surrogate's pending signals to
    the same limit, and beyond that Linux merges the signal of kill(2) with the next one (__send_signal_locked).
    """
    user = 1000000 + int.from_bytes(os.urandom(2), "little")
    command = start(f"""exec setpriv --reuid={user} prlimit --sigpending={limit} /usr/bin/python3 -Suc '
from _signal import *
pthread_sigmask(SIG_BLOCK, [40, 41]); print(); input(); count = 0
while sigwait([40, 41]) == 40: print(end="x"); count += 1
raise SystemExit(7 if count == 4 else 100 + count + 10 * len(sigpending()))'""", stdin=sp.PIPE, stdout=sp.PIPE, cwd="/")
    expect(read(command.stdout.fileno(), 1), b"\n")
    os.kill(command.pid, 40)
    for number in 40, 40, 40, 41:
        expect(libc.sigqueue(command.pid, number, None), 0)
    output = command.communicate(b"\n", TIMEOUT)[0]
    finish(command)  # the status tells a lost signal, and a late one, from lost output
    expect(output, b"xxxx")


def interrupt(number):
    """The command counts SIGINT from its terminal, or another signal."""
    master, slave = os.openpty()
    command = start(f"""exec /usr/bin/python3 -Suc 'from _signal import *
pthread_sigmask(SIG_BLOCK, [{number}, 41]); print()
while sigwait([{number}, 41]) != 41: print(end="x")
raise SystemExit(7)'""", stdin=sp.DEVNULL, stdout=sp.PIPE, start_new_session=True,
                    preexec_fn=lambda: fcntl.ioctl(slave, termios.TIOCSCTTY, 0))
    expect(read(command.stdout.fileno(), 1), b"\n")
    if number == signal.SIGINT:
        os.write(master, b"\3")
    else:
        surrogate = os.open(f"/proc/.local/{command.pid}", os.O_RDONLY)  # kill(2) would bypass rexecd
        signal.pidfd_send_signal(surrogate, number)
        os.close(surrogate)
    expect(read(command.stdout.fileno(), 1), b"x")
    os.kill(command.pid, 41)
    expect(read(command.stdout.fileno(), 1), b"")
    finish(command)
    os.close(master)
    os.close(slave)


def python(script, **options):
    return sp.Popen([sys.executable, "-BSuc", "from sysv import *\n" + script], cwd="/srv", stdin=sp.PIPE,
                    stdout=sp.PIPE, bufsize=0, **options)


def undo(home, *route):
    """A process with an adjustment migrates along a route, or else executes a command on node 2."""
    s = sysv.there(home, "call('semget', 0, 1, 0o600)")
    sysv.semop(s, (0, 20, 0))
    rest = f"print(); input(); semop({s}, (0, 1, UNDO)); print(); input(); sys.exit(7)"
    if not route:
        rest = f"os.execvp('onnode', ['onnode', '2', sys.executable, '-BSuc', 'from sysv import *; {rest}'])"
    command = python(f"semop({s}, (0, -5, UNDO)); {rest}")
    for nodes, value in (route, 15), ([], 16):
        expect(read(command.stdout.fileno(), 1), b"\n")
        for node in nodes:
            sp.run(["migrate", str(node), str(command.pid)], capture_output=True)  # a crash can abort it
        expect(sysv.values(s, 1), (value,))
        command.stdin.write(b"\n")
    finish(command)
    expect(sysv.values(s, 1), (20,))
    sysv.call("semctl", s, 0, sysv.RMID)


def served():
    """A migrated process uses a file whose offset it shares."""
    with tempfile.NamedTemporaryFile(buffering=0) as f:
        os.pwrite(fd := f.fileno(), b"abcd", 0)
        command = python(f"print(); input(); os.write({fd}, os.read({fd}, 2)); os.fsync({fd}); sys.exit(7)",
                         pass_fds=[fd], user=4242)
        expect(read(command.stdout.fileno(), 1), b"\n")
        sp.run(["migrate", "2", str(command.pid)], capture_output=True)
        command.stdin.write(b"\n")
        finish(command)
        expect((f.tell(), os.pread(fd, 9, 0)), (4, b"abab"))


# Each case has the calls, by node, in which it must always be interrupted. Further rounds choose among all calls.
# A name means the last such call, and NAME-1 the one before it.
CASES = {
    "file": (file, {1: ["write-line"]}),
    "pipe": (pipe, {1: ["write-line"]}),
    "tcp": (tcp, {1: ["read-line"]}),
    "packets": (packets, {1: ["read-line", "write-line"]}),
    "typing": (typing, {1: ["read-line", "read-tty"], 2: ["write-line", "write-tty"]}),
    "descendant": (descendant, {1: ["memfd_create", "connect", "lseek-file", "splice-pipe"]}),
    "unplaced": (unplaced, {2: ["recvmsg"]}),
    "unplaced-tty": (lambda: typing("-l"), {2: ["recvmsg"]}),
    "signals": (signals, {1: ["catch", "catch-1"], 2: ["queue"]}),
    "held-signals": (lambda: signals(2), {2: ["queue"]}),
    "interrupt": (lambda: interrupt(signal.SIGINT), {2: ["interrupt"]}),
    "continue": (lambda: interrupt(signal.SIGCONT), {2: ["interrupt"]}),
    "served": (served, {1: ["read-file", "write-file"]}),
    "undo-caller": (lambda: undo(1), {1: ["iod-1"]}),
    "undo-start": (lambda: undo(2), {2: ["iod"]}),
    "undo-leave": (lambda: undo(1, 2), {1: ["iod-1"]}),
    "undo-arrive": (lambda: undo(2, 2), {2: ["iod"]}),
    "undo-return": (lambda: undo(1, 2, 1), {1: ["iod-1"]}),
}


def kill_in_last(play, victim, call, count, back):
    """Kills the daemon in the last call of a kind. Their count varies, because transfers may coalesce."""
    for _ in range(10):
        calls = play(victim, call, max(count - back, 1))
        if calls["killed"]:
            return
        count = max(calls[call], 1)
    raise AssertionError(f"node {victim} was never killed in {call}")


def driver(seed, rounds, pattern):
    random.seed(seed)
    killers, failures = crashpoints.Killers(), 0
    for name, (case, points) in CASES.items():
        if not re.search(pattern, name):
            continue

        def checked():
            nonlocal failures
            try:
                case()
            except (AssertionError, OSError, sp.TimeoutExpired) as e:
                failures += 1
                print("FAILED:", repr(e))

        def play(*point):
            print(name, end=": ")
            calls = killers.during(checked, *point)
            crashpoints.command()  # waits for the restart
            if calls["killed"]:
                killers.kills += 1
                killers.ask(point[0], "restart")
                crashpoints.command()
            return calls

        for victim, names in points.items():
            calls = play(victim, "none", 1)
            for point in names:
                call, back = re.fullmatch(r"(.*?)(?:-(\d))?", point).groups(0)
                assert calls[call], f"no {call} in {calls}"
                kill_in_last(play, victim, call, calls[call], int(back))
            for call in random.choices(sorted(calls), k=rounds):
                play(victim, call, random.randint(1, calls[call]))
    print(f"survived {killers.kills} crashes")
    sys.exit(failures > 0)


if sys.argv[1] == "killer":
    crashpoints.call_name = call_name
    crashpoints.killer(int(sys.argv[2]))
else:
    driver(sys.argv[2], int(sys.argv[3]), sys.argv[4])
