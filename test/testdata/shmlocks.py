# shmlocks.py NODE locks files in /dev/shm against a process on a node and prints the result of each step. The output is the same for
# every node and on plain Linux, for which NODE is "-".
import errno, os, signal, sqlite3, struct, subprocess, sys
from fcntl import *

os.chdir("/dev/shm")


def tried(f, *args):
    try:
        return f(*args)
    except OSError as e:
        return errno.errorcode[e.errno]


def record(command, kind, start=0, length=0):
    result = tried(fcntl, fd, command, struct.pack("hhqqi4x", kind, 0, start, length, 0))
    return result if isinstance(result, str) else struct.unpack("hhqqi4x", result)[:4]


def interrupted(f, *args):
    def handler(*_):
        raise InterruptedError(errno.EINTR, "")
    signal.signal(signal.SIGALRM, handler)
    return tried(lambda: (signal.setitimer(signal.ITIMER_REAL, 0.1), f(*args)))


def count(lock):
    for _ in range(40):
        with open("file", "r+") as f:
            lock(f, LOCK_EX)
            os.pwrite(f.fileno(), b"%d" % (int(f.read() or 0) + 1), 0)


def insert():
    db = sqlite3.connect("file", timeout=60, isolation_level=None)
    for _ in range(10):
        db.executescript("begin immediate; create table if not exists t(n); insert into t select count(*) from t; commit")


def cross(held, wanted):
    result = tried(lockf, fd, LOCK_EX, 1, wanted)
    lockf(fd, LOCK_UN, 1, held)
    return str(result)


class Peer:
    """Evaluates expressions in another process, which has the file open as fd."""

    def __init__(self):
        onnode = [] if sys.argv[1] == "-" else ["onnode", sys.argv[1]]
        self.p = subprocess.Popen(onnode + [sys.executable, "-Bu", __file__, "peer"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self("fd")

    def start(self, expression):
        print(expression, file=self.p.stdin, flush=True)

    def result(self):
        return self.p.stdout.readline().strip()

    def __call__(self, expression):
        return self.start(expression) or self.result()


def reopen():
    global fd
    os.close(fd)
    fd = os.open("file", os.O_RDWR)


def steps(peer):
    yield "ranges", lockf(fd, LOCK_EX, 30, 10), lockf(fd, LOCK_UN, 5, 20), lockf(fd, LOCK_SH, 5, 35), \
        peer("[record(F_GETLK, F_WRLCK, at, 1) for at in (9, 10, 20, 25, 39)], [record(F_SETLK, F_RDLCK, at, 1) for at in (10, 20, 39)]")
    yield "any close", os.close(os.open("file", os.O_RDONLY)), peer("record(F_SETLK, F_WRLCK)"), record(F_SETLK, F_RDLCK)
    yield "signal", interrupted(lockf, fd, LOCK_EX), peer("reopen(), record(F_GETLK, F_WRLCK)")
    yield "description", record(F_OFD_SETLK, F_WRLCK, 3, 4), os.close(os.dup(fd)), record(F_OFD_GETLK, F_UNLCK), record(F_SETLK, F_RDLCK), \
        peer("record(F_SETLK, F_RDLCK)"), reopen(), record(F_SETLK, F_WRLCK)
    yield "flock", peer("flock(fd, LOCK_SH)"), flock(fd, LOCK_SH), tried(flock, fd, LOCK_EX | LOCK_NB), peer("flock(fd, LOCK_EX | LOCK_NB)"), \
        interrupted(flock, fd, LOCK_SH), peer("reopen()"), {(flock(fd, LOCK_EX | LOCK_NB * (i > 0)), reopen()) for i in range(20)}
    lockf(fd, LOCK_EX, 1, 0), peer("lockf(fd, LOCK_EX, 1, 1)"), peer.start("cross(1, 0)")
    yield "deadlock", sorted([cross(0, 1), peer.result()]), reopen(), peer("reopen()")
    for lock in lockf, flock:
        yield "counter", peer.start(f"count({lock.__name__})"), count(lock), peer.result(), os.pread(fd, 9, 0), os.ftruncate(fd, 0)
    yield "sqlite", peer.start("insert()"), insert(), peer.result(), sqlite3.connect("file").execute("select count(distinct n) from t").fetchall()
    yield "removed", os.unlink("file"), peer("flock(fd, LOCK_EX), lockf(fd, LOCK_EX)"), tried(flock, fd, LOCK_SH | LOCK_NB)
    yield "killed", peer.start("os.kill(os.getpid(), 9)"), flock(fd, LOCK_EX), lockf(fd, LOCK_EX), peer.p.wait() != 0


if sys.argv[1] == "peer":
    fd = os.open("file", os.O_RDWR | os.O_CREAT)
    for line in sys.stdin:
        print(tried(eval, line))
    sys.exit()
for home_is_here in False, True:
    if home_is_here:
        os.mknod("file")
    peer, fd = Peer(), os.open("file", os.O_RDWR)
    for step in steps(peer):
        print(*step, flush=True)
    os.close(fd)
print("end")
