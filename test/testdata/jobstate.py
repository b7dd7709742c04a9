"""Sets up some state, and writes its PID to the FIFO /srv/dialog. After each SIGUSR1 it writes the failed checks."""
import ctypes, fcntl, itertools, mmap, os, select, signal, socket, stat, threading, time, tty

libc = ctypes.CDLL(None, use_errno=True)
SYS_GET_ROBUST_LIST, SYS_KCMP, KCMP_FS = 274, 312, 3
SYS_IO_SETUP, SYS_IO_GETEVENTS, SYS_IO_SUBMIT, IOCB_CMD_POLL = 206, 208, 209, 5
TIOCGPTPEER = 0x5441
SEM_UNDO, GETVAL = 0x1000, 12
checks = []


def child(run):
    pid = os.fork()
    if pid == 0:
        run()
        os._exit(0)
    return pid


def fails(call, *args):
    try:
        call(*args)
    except OSError as e:
        return type(e)


@checks.append
def own_threads():
    thread = threading.Thread(target=time.sleep, args=(9999,), daemon=True)
    thread.start()
    head, size = ctypes.c_void_p(), ctypes.c_size_t()
    return lambda: (libc.syscall(SYS_KCMP, os.getpid(), thread.native_id, KCMP_FS, 0, 0) == 0 and
                    libc.syscall(SYS_GET_ROBUST_LIST, thread.native_id, ctypes.byref(head), ctypes.byref(size)) == 0)


@checks.append
def zombie():
    pid = child(os.setpgrp)
    os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
    return lambda: os.getpgid(pid) == pid and os.getsid(pid) == os.getpid() and not os.kill(pid, 0)


@checks.append
def stop_signal():
    pid = child(lambda: (os.setpgrp(), os.kill(os.getpid(), signal.SIGTTIN)))
    check = lambda: os.waitid(os.P_PID, pid, os.WSTOPPED | os.WNOWAIT).si_status == signal.SIGTTIN
    assert check()
    return check


@checks.append
def pidfd_of_grandchild():
    r, w = os.pipe()

    def grandchild():
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR2])
        os.write(w, b"%d" % os.getpid())
        while signal.sigwait([signal.SIGUSR2]):
            os.write(w, b"x")

    child(lambda: os.waitpid(child(grandchild), 0))
    pidfd = os.pidfd_open(int(os.read(r, 20)))
    return lambda: not signal.pidfd_send_signal(pidfd, signal.SIGUSR2) and os.read(r, 1) == b"x"


def fifo(name, unlink):
    os.mkfifo(name, 0o640)
    reader = os.open(name, os.O_RDONLY | os.O_NONBLOCK)
    os.set_blocking(reader, True)
    ask, asked = socket.socketpair()

    def write():
        os.close(reader)
        writer = os.open(name, os.O_WRONLY)
        while os.write(writer, b"x") and asked.send(b".") and asked.recv(1):
            pass

    child(write)
    ask.recv(1)
    if unlink:
        os.unlink(name)
    return lambda: (os.read(reader, 9) == b"x" and ask.send(b".") and ask.recv(1) and
                    os.fstat(reader).st_mode == stat.S_IFIFO | 0o640 and os.fstat(reader).st_nlink == 1 - unlink)


@checks.append
def named_fifo():
    return fifo("named", False)


@checks.append
def unlinked_fifo():
    return fifo("unlinked", True)


@checks.append
def link_and_device():
    os.symlink("target", "link")
    os.mknod("zero", stat.S_IFCHR | 0o600, os.makedev(1, 5))
    link, zero = os.open("link", os.O_PATH | os.O_NOFOLLOW), os.open("zero", os.O_RDONLY)
    return lambda: (os.readlink("", dir_fd=link) == "target" and os.path.samestat(os.fstat(link), os.lstat("link")) and
                    os.read(zero, 1) == b"\0" and os.path.samestat(os.fstat(zero), os.stat("zero")))


@checks.append
def udp_shutdown():
    shut, peer = socket.socket(type=socket.SOCK_DGRAM), socket.socket(type=socket.SOCK_DGRAM)
    peer.bind(("127.0.0.1", 0))
    shut.connect(peer.getsockname())
    shut.shutdown(socket.SHUT_WR)
    return lambda: (fails(shut.send, b"x") is BrokenPipeError and peer.sendto(b"y", shut.getsockname()) and
                    select.select([shut], [], [], 20)[0] and shut.recv(1) == b"y")


@checks.append
def half_closed():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        shut, peer = socket.create_connection(listener.getsockname()), listener.accept()[0]
    shut.shutdown(socket.SHUT_WR)
    assert peer.recv(1) == b""
    return lambda: peer.send(b"x") and select.select([shut], [], [], 20)[0] and shut.recv(1) == b"x"


@checks.append
def bound_only():
    s = socket.socket()
    s.bind(("127.0.0.1", 0))
    name = s.getsockname()
    return lambda: (s.getsockname() == name and fails(socket.socket().bind, name) is OSError and
                    fails(socket.create_connection, name) is ConnectionRefusedError)


def signal_driven(reader, writer):
    fcntl.fcntl(reader, fcntl.F_SETOWN, os.getpid())
    fcntl.fcntl(reader, fcntl.F_SETFL, os.O_ASYNC)

    def check():
        signal.sigtimedwait([signal.SIGIO], 0)  # a migration sends one
        return os.write(writer, b"x") and signal.sigtimedwait([signal.SIGIO], 20) and os.read(reader, 9) == b"x"

    return check


@checks.append
def signal_driven_fifo():
    os.mkfifo("driven")
    return signal_driven(os.open("driven", os.O_RDONLY | os.O_NONBLOCK), os.open("driven", os.O_WRONLY))


@checks.append
def signal_driven_master():
    return signal_driven(*os.openpty())


@checks.append
def signal_driven_slave():
    master, slave = os.openpty()
    tty.setraw(slave)
    return signal_driven(slave, master)


@checks.append
def close_on_exec():
    master, slave = os.openpty()
    peer = fcntl.ioctl(master, TIOCGPTPEER, os.O_RDWR | os.O_NOCTTY | os.O_CLOEXEC)  # this stays in the file's flags
    inherited = [os.dup(slave), os.dup(peer)]
    for fd in inherited:
        os.set_inheritable(fd, True)
    return lambda: ([os.get_inheritable(fd) for fd in (slave, peer, *inherited)] == [False, False, True, True] and
                    not fcntl.fcntl(slave, fcntl.F_GETFL) & os.O_CLOEXEC)


@checks.append
def aio_context():
    context, event = ctypes.c_ulong(), (ctypes.c_ulong * 4)()
    assert libc.syscall(SYS_IO_SETUP, 9, ctypes.byref(context)) == 0
    iocb = (ctypes.c_ulong * 8)(4711, 0, IOCB_CMD_POLL | os.eventfd(0) << 32, select.POLLOUT)
    submit = lambda: libc.syscall(SYS_IO_SUBMIT, context, 1, ctypes.byref(ctypes.pointer(iocb))) == 1
    assert submit()
    return lambda: libc.syscall(SYS_IO_GETEVENTS, context, 0, 1, event, None) == 1 and event[0] == 4711 and submit()


def in_child(check):
    """Returns a function that runs a check in a child that is created now."""
    ask, asked = socket.socketpair()

    def serve():
        while asked.recv(1):
            asked.send(b"y" if check() else b"n")

    child(serve)
    return lambda: ask.send(b".") and ask.recv(1) == b"y"


def counter(memory):
    """Checks that a child sees each change of some memory."""
    copy, count = mmap.mmap(-1, 1), itertools.count(1)
    equal = in_child(lambda: memory[0] == copy[0])

    def check():
        kept = memory[0] == copy[0]
        memory[0] = copy[0] = next(count) % 256
        return kept and equal()

    return check


@checks.append
def named_memory():
    fd = os.open("/dev/shm/jobstate", os.O_RDWR | os.O_CREAT)
    os.ftruncate(fd, 1)
    memory = mmap.mmap(fd, 1)
    check = counter(memory)
    return lambda: check() and open("/dev/shm/jobstate", "rb").read() == memory[:]


@checks.append
def segment():
    libc.shmat.restype = ctypes.POINTER(ctypes.c_ubyte)
    return counter(libc.shmat(libc.shmget(0, 1, 0o600), None, 0))


@checks.append
def semaphore():
    number = libc.semget(0, 1, 0o600)
    assert libc.semop(number, (ctypes.c_short * 3)(0, 1, SEM_UNDO), 1) == 0
    return lambda: libc.semctl(number, 0, GETVAL) == 1


@checks.append
def locks():
    def is_locked(lock):
        with open(lock.__name__, "w") as file:
            return fails(lock, file, fcntl.LOCK_EX | fcntl.LOCK_NB) is BlockingIOError

    check = in_child(lambda: is_locked(fcntl.flock) and is_locked(fcntl.lockf))
    for lock in fcntl.flock, fcntl.lockf:
        lock(os.open(lock.__name__, os.O_WRONLY | os.O_CREAT), fcntl.LOCK_EX)
    return check


@checks.append
def shared_offset():
    fd, count = os.open("offset", os.O_WRONLY | os.O_CREAT), itertools.count(2, 2)
    write = in_child(lambda: os.write(fd, b"x"))
    return lambda: write() and os.write(fd, b"y") and os.stat("offset").st_size == next(count)


@checks.append
def loopback_listener():
    listener = socket.create_server(("127.0.0.1", 0))

    def check():
        with socket.create_connection(listener.getsockname()) as client, listener.accept()[0] as server:
            return client.send(b"x") and server.recv(1) == b"x"

    return check


def report(*words):
    with open("dialog", "w") as f:
        print(*words, file=f)


os.chdir("/srv")
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1, signal.SIGIO])
signal.signal(signal.SIGIO, lambda *_: None)
made = {setup.__name__: setup() for setup in checks}
report(os.getpid())
while signal.sigwait([signal.SIGUSR1]):
    failed = []
    for name, check in made.items():
        try:
            failed += [] if check() else [name]
        except OSError as e:
            failed.append(f"{name}: {e}")
    report(*failed or ["ok"])
