# names.py STEP creates, looks up or removes IPC names.
import ctypes, errno, os, sys

from sysv import CREAT, EXCL, RMID, call, libc

KEY, NEW = 0x4E01, os.O_CREAT | os.O_EXCL | os.O_RDWR
libc.sem_open.restype = ctypes.c_void_p


def system_v(key, flags):
    return [call("semget", key, 1, flags), call("msgget", key, flags), call("shmget", key, 1, flags)]


def remove(s, q, m):
    assert [call("semctl", s, 0, RMID), call("msgctl", q, RMID, 0), call("shmctl", m, RMID, 0)] == [0, 0, 0]


def sem_open(name, flags):
    return 0 if libc.sem_open(name, flags, 0o600, 0) else errno.errorcode[ctypes.get_errno()]


def create():
    """Returns a number for each name, or an error."""
    return system_v(KEY, CREAT | EXCL | 0o600) + [sem_open(b"/name", NEW)]


def cycle():
    assert system_v(KEY, 0) + [sem_open(b"/name", 0), call("shm_open", b"/name", 0, 0)] == ["ENOENT"] * 5
    made = create() + [call("shm_open", b"/name", NEW, 0o600)]
    assert all(isinstance(n, int) for n in made), made
    os.rename("/dev/shm/name", "/dev/shm/renamed")
    remove(*made[:3])
    assert [call("sem_unlink", b"/name"), call("shm_unlink", b"/renamed")] == [0, 0]


{
    "cycle": cycle,
    "private": lambda: remove(*system_v(0, 0o600)),
    "create": create,
    "taken": lambda: print(*create()),
    "queue": lambda: call("mq_open", b"/service", NEW, 0o600, 0),
    "client": lambda: print(call("mq_open", b"/service", NEW, 0o600, 0)),
}[sys.argv[1]]()
