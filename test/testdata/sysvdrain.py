"""Uses System V objects for the tests of drains. The arguments are Python statements."""
import ctypes, errno, os, struct, sys, time

libc = ctypes.CDLL(None, use_errno=True)
libc.shmat.restype = ctypes.c_long
CREAT, NOWAIT, UNDO, RMID, STAT, GETPID, GETVAL, GETNCNT = 0o1000, 0o4000, 0x1000, 0, 2, 11, 12, 14


def checked(name):
    def call(*args):
        result = getattr(libc, name)(*[ctypes.c_long(a) if isinstance(a, int) else a for a in args])
        if result == -1 and ctypes.get_errno() == errno.EINTR:
            return call(*args)
        if result == -1:
            sys.exit(f"{name}: {errno.errorcode[ctypes.get_errno()]}")
        return result
    return call


shmget, shmat, shmdt, shmctl, semget, semop, semctl, msgget, msgsnd, msgrcv, msgctl = map(
    checked, "shmget shmat shmdt shmctl semget semop semctl msgget msgsnd msgrcv msgctl".split())


def attach(segment, flags=0):
    """Returns the words of a segment."""
    return (ctypes.c_long * (1 << 20)).from_address(shmat(segment, 0, flags))


def stat(segment):
    """Returns the key, owner, creator, mode, size, shm_cpid and shm_nattch."""
    b = ctypes.create_string_buffer(112)
    shmctl(segment, STAT, b)
    return "%d %d:%d %d:%d %o %d %d %d" % struct.unpack_from("6I24xQ24xi4xQ", b)


def op(semaphores, number, by, flags=0):
    semop(semaphores, struct.pack("Hhh", number, by, flags), 1)


def send(queue, kind, text):
    msgsnd(queue, struct.pack("q", kind) + text.encode(), len(text), 0)


def receive(queue, kind=0):
    b = ctypes.create_string_buffer(108)
    size = msgrcv(queue, b, 100, kind, 0)
    return "%d:%s" % (struct.unpack_from("q", b)[0], b.raw[8:8 + size].decode())


def tell(name, *values):
    with open(name + ".new", "w") as f:
        print(*values, file=f)
    os.rename(name + ".new", name)


def told(name):
    return int(open(name).read())


def count(words, slot):
    """Counts in shared and in private memory until the file "go" exists, and reports whether both have agreed."""
    n = 0
    while not os.path.exists("go"):
        if words[slot] != n:
            return False
        n = words[slot] = n + 1
        time.sleep(0.002)
    return words[slot] == n


exec("\n".join(sys.argv[1:]))
