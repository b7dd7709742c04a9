"""Blocks in large transfers, each half done, and writes its PID to the FIFO /srv/dialog; see TestTransfersContinue.

After SIGUSR1 it lets them finish, and writes the names of those with a wrong result.
"""
import ctypes, os, select, signal, socket, threading, time, tty

libc = ctypes.CDLL(None)
DATA = os.urandom(4 << 20)


def blocked(call):
    """Runs a call in a thread until it sleeps there. Returns a function for its result, and the thread."""
    result = []
    thread = threading.Thread(target=lambda: result.append(call()))
    thread.start()
    while open(f"/proc/self/task/{thread.native_id}/syscall").read().split()[0] not in ("1", "20", "44", "45", "46"):
        time.sleep(0.01)
    return lambda: thread.join() or result[0], thread


def read(fd, size):
    data = bytearray()
    while len(data) < size and select.select([fd], [], [], 10)[0]:
        data += os.read(fd, size - len(data))
    return data


def writing(reader, write):
    result, _ = blocked(write)
    return lambda: read(reader, len(DATA)) == DATA and result() == len(DATA)


def pipe():
    r, w = os.pipe()
    return writing(r, lambda: os.write(w, DATA))


def unix():
    a, b = socket.socketpair()
    return writing(a.detach(), lambda: b.send(DATA))


def parts(*ends):
    return [DATA[start:end] for start, end in zip((0,) + ends, ends + (len(DATA),))]


def vector():
    r, w = os.pipe()
    return writing(r, lambda: os.writev(w, parts(*range(100), 70000, 70000, 1 << 20)))


def message():
    a, b = socket.socketpair()
    return writing(a.detach(), lambda: b.sendmsg(parts(5, 1 << 20)))


def terminal():
    master, slave = os.openpty()
    tty.setraw(slave)
    return writing(master, lambda: os.write(slave, DATA))


def waitall():
    a, b = socket.socketpair()
    a.send(DATA[:100])
    result, _ = blocked(lambda: b.recv(200, socket.MSG_WAITALL))
    return lambda: a.send(DATA[100:200]) and result() == DATA[:200]


def closed():
    """An error in the rest does not hide what was written."""
    r, w = os.pipe()
    result, _ = blocked(lambda: libc.write(w, DATA, len(DATA)))
    return lambda: os.close(r) or result() == 65536


def interrupted():
    """Nor does a signal."""
    r, w = os.pipe()
    result, thread = blocked(lambda: libc.write(w, DATA, len(DATA)))
    return lambda: signal.pthread_kill(thread.ident, signal.SIGUSR2) or result() == 65536


def restarting():
    """Not even one whose handler has SA_RESTART."""
    r, w = os.pipe()
    result, thread = blocked(lambda: libc.write(w, DATA, len(DATA)))

    def check():
        signal.pthread_kill(thread.ident, signal.SIGURG)
        thread.join(10)
        return not thread.is_alive() and result() == 65536 or os.close(r)
    return check


def report(*words):
    with open("/srv/dialog", "w") as f:
        print(*words, file=f)


signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
signal.signal(signal.SIGUSR2, lambda *_: None)
signal.signal(signal.SIGURG, lambda *_: None)
signal.siginterrupt(signal.SIGURG, False)
cases = pipe, unix, vector, message, terminal, waitall, closed, interrupted, restarting
checks = {case.__name__: case() for case in cases}
report(os.getpid())
signal.sigwait([signal.SIGUSR1])
report(*[name for name, check in checks.items() if not check()] or ["ok"])
