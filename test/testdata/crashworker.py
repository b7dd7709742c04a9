"""The worker for the scenarios of crashpoints.py. It calls the function that each line of input names.

Each function gives the process a property, and returns a check of that property. All checks run after every line.
"""

import ctypes
import fcntl
import mmap
import os
import signal
import socket
import struct
import sys
import threading

libc = ctypes.CDLL(None)
child, link = 0, None


def node():
    return libc.syscall(0x5501)


def files():
    os.chdir("/srv/crash")
    whole, part, directory = open("flock", "w"), open("lockf", "w"), os.stat(".").st_ino
    fcntl.flock(whole, fcntl.LOCK_EX)
    fcntl.lockf(part, fcntl.LOCK_EX)
    return lambda: os.write(whole.fileno(), b"x") and os.write(part.fileno(), b"x") and os.stat(".").st_ino == directory


def removed():
    """Only this process keeps a message queue, a segment and a file in /dev/shm alive."""
    name = b"/crash.%d" % os.getpid()
    queue, segment = libc.mq_open(name, os.O_CREAT | os.O_RDWR, 0o600, None), libc.shmget(0, 4096, 0o600)
    libc.shmat.restype = ctypes.c_void_p
    attached = (ctypes.c_char * 4).from_address(libc.shmat(segment, None, 0))
    with open(b"/dev/shm" + name, "w+b") as file:
        file.truncate(4)
        mapped = mmap.mmap(file.fileno(), 4)
    attached.raw = mapped[:] = b"kept"
    assert libc.mq_unlink(name) == libc.shmctl(segment, 0, None) == 0
    os.unlink(file.name)
    return lambda: attached.raw == mapped[:] == b"kept" and libc.mq_send(queue, b"x", 1, 0) == 0 and \
        libc.mq_receive(queue, ctypes.create_string_buffer(8192), 8192, None) == 1


def signals():
    def send():
        for _ in range(3):
            signal.raise_signal(signal.SIGRTMIN)

    def check():
        count = len(list(iter(lambda: signal.sigtimedwait([signal.SIGRTMIN], 0), None)))
        send()
        return count == 3

    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGRTMIN])
    send()
    return check


def ring():
    """An io_uring, whose positions the kernel and the process must agree on."""
    def check():
        words[1] += 1  # the tail of the submission queue; a blank entry is a no-op
        done = libc.syscall(426, fd, 1, 1, 1, 0, 0) == 1 and words[3] == words[1]
        words[2] = words[3]
        return done

    fd = libc.syscall(425, 4, ctypes.create_string_buffer(120))
    libc.mmap.restype = ctypes.c_void_p
    words = (ctypes.c_uint32 * 4).from_address(libc.mmap(None, 4096, 3, 1, fd, ctypes.c_long(0)))
    return check


def owner():
    file = open("/srv/crash/owned", "w")
    fcntl.fcntl(file, fcntl.F_SETOWN, os.getpid())
    return lambda: fcntl.fcntl(file, fcntl.F_GETOWN) == os.getpid()


def zombie():
    if (pid := os.fork()) == 0:
        os._exit(5)
    return lambda: os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT).si_status == 5


def seccomp():
    allow = ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0x7FFF0000))
    assert libc.prctl(22, 2, struct.pack("HP", 1, ctypes.addressof(allow))) == 0  # PR_SET_SECCOMP


def confine():
    def privileges():
        return [line for tid in (os.getpid(), thread.native_id) for line in open(f"/proc/self/task/{tid}/status")
                if line.startswith(("Uid", "Cap", "NoNewPrivs", "Seccomp"))] + [libc.prctl(27), libc.prctl(3)]

    for option, value in (24, 21), (28, 3), (38, 1):  # PR_CAPBSET_DROP, PR_SET_SECUREBITS, PR_SET_NO_NEW_PRIVS
        assert libc.prctl(option, value, 0, 0, 0) == 0
    os.setuid(1000)
    libc.prctl(4, 1)  # PR_SET_DUMPABLE
    thread = threading.Thread(target=threading.Event().wait, daemon=True)
    thread.start()
    before = privileges()
    return lambda: privileges() == before


def fork(work=lambda: None):
    global child, link
    link, theirs = socket.socketpair()
    if (child := os.fork()) == 0:
        os.close(0)
        link.close()
        while theirs.recv(1) == b"?":
            work()
            theirs.send(bytes([node()]))
        os._exit(7)
    return lambda: os.waitpid(child, os.WNOHANG) == (0, 0)


def child_node():
    link.send(b"?")
    return link.recv(1)[0]


def pidfd():
    fd = os.pidfd_open(child)
    return lambda: os.waitid(os.P_PIDFD, fd, os.WEXITED | os.WNOHANG) is None


def share():
    def copy():
        memory[8:] = memory[:8]

    def check():
        memory[:8] = os.urandom(8)
        return alive() and child_node() == node() and memory[8:] == memory[:8]

    memory = mmap.mmap(-1, 16)
    alive = fork(copy)
    return check


def echo():
    def serve():
        while True:
            named.sendto(*named.recvfrom(99))

    named = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    named.bind(f"/tmp/echo.{os.getpid()}")
    threading.Thread(target=serve, daemon=True).start()


checks = {}
while line := os.read(0, 99).decode():
    checks.update({name: globals()[name]() for name in line.split()})
    for name, check in checks.items():
        assert not check or check(), name
    os.write(1, b"%d %d %d\n" % (node(), child, child and child_node()))
if child:
    link.send(b".")
    assert os.waitpid(child, 0) == (child, 7 << 8)
sys.exit(3)
