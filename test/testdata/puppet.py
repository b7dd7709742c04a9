"""A process that a test leads: each line is a statement or an expression, and is answered by one line.

That is the value, or the name of the errno. What is here beside that makes message queues and sockets short to write.
"""
import ctypes, errno, fcntl, os, select, signal, socket, struct, subprocess, sys, threading, time
from os import O_CREAT, O_EXCL, O_NONBLOCK, O_RDONLY, O_RDWR, O_WRONLY

libc = ctypes.CDLL(None, use_errno=True)
long = ctypes.c_long


def checked(result):
    if result == -1:
        raise OSError(ctypes.get_errno(), "")
    return result


def limit(seconds):
    return None if seconds is None else struct.pack("qq", *divmod(time.time_ns() + int(seconds * 1e9), 10**9))


def mq_open(name, flags=O_RDWR, mode=0o666, most=2, size=16):
    return checked(libc.mq_open(name.encode(), flags, mode, struct.pack("8q", 0, most, size, 0, 0, 0, 0, 0)))


def mq_unlink(name):
    return checked(libc.mq_unlink(name.encode()))


def send(q, text, priority=0, seconds=None):
    return checked(libc.mq_timedsend(q, text.encode(), long(len(text)), priority, limit(seconds)))


def receive(q, seconds=None, size=16):
    text, priority = ctypes.create_string_buffer(size), ctypes.c_uint()
    n = checked(libc.mq_timedreceive(q, text, long(size), ctypes.byref(priority), limit(seconds)))
    return f"{text.raw[:n].decode()}:{priority.value}"


def attributes(q, flags=None):
    old = ctypes.create_string_buffer(64)
    checked(libc.mq_setattr(q, None if flags is None else struct.pack("8q", flags, *[0] * 7), old))
    return struct.unpack("4q", old.raw[:32])


def notify(q, how=0, number=signal.SIGUSR2, function=0):
    return checked(libc.mq_notify(q, struct.pack("qiiQ40x", 7, number, how, function)))


def notified():
    info = signal.sigwaitinfo([signal.SIGUSR2])
    return info.si_code, info.si_pid


def ready(fd, wanted=select.POLLIN | select.POLLOUT):
    """Waits for one of the events, and tells all."""
    p = select.poll()
    p.register(fd, wanted)
    p.poll()
    p.modify(fd, select.POLLIN | select.POLLOUT)
    events = sum(e for _, e in p.poll(0))
    return "r" * bool(events & select.POLLIN) + "w" * bool(events & select.POLLOUT)


def address(name):
    if isinstance(name, tuple):
        return socket.AF_INET6 if ":" in name[0] else socket.AF_INET, name
    return socket.AF_UNIX, "\0" + name[1:] if name.startswith("@") else name


def serve(name, kind=socket.SOCK_STREAM):
    """A socket that listens, or takes datagrams."""
    family, name = address(name)
    s = socket.socket(family, kind)
    s.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    s.bind(name)
    if kind != socket.SOCK_DGRAM:
        s.listen()
    return s


def call(name, text="hello", kind=socket.SOCK_STREAM):
    """Connects and says something. The connection stays as the variable c."""
    global c
    family, name = address(name)
    c = socket.socket(family, kind)
    c.connect(name)
    c.send(text.encode())


def answer(s):
    """Accepts a connection as the variable c, and tells what it says."""
    global c
    c = s.accept()[0]
    return c.recv(99).decode()


def peer():
    return struct.unpack("3i", c.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))


def owner(path):
    s = os.stat(path)
    return f"{s.st_uid} {s.st_gid} {s.st_mode:o}"


def break_connections(pid):
    """Shuts down the TCP connections of a process."""
    pidfd = os.pidfd_open(pid)
    for number in range(100):
        fd = libc.pidfd_getfd(pidfd, number, 0)
        if fd >= 0:
            if libc.getsockopt(fd, socket.IPPROTO_TCP, socket.TCP_NODELAY, ctypes.byref(long()), ctypes.byref(long(4))) == 0:
                libc.shutdown(fd, socket.SHUT_RDWR)
            os.close(fd)
    os.close(pidfd)


called = threading.Event()
callback = ctypes.CFUNCTYPE(None, long)(lambda _: called.set())
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR2])
signal.signal(signal.SIGUSR1, lambda *_: None)
for line in sys.stdin:
    try:
        try:
            code = compile(line, "test", "eval")
        except SyntaxError:
            code = compile(line, "test", "exec")
        said = eval(code)
    except OSError as e:
        said = errno.errorcode.get(e.errno, repr(e))
    print(said, flush=True)
