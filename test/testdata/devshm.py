# devshm.py NODE shares files in /dev/shm with a process on a node, and prints the result of each step. The output is
# the same for every node and on plain Linux, for which NODE is "-".
import errno, fcntl, mmap, os, shutil, socket, stat, subprocess, sys
from sysv import stranger

node = sys.argv[1]
os.chdir("/dev/shm")
os.umask(0o022)


def there(script):
    done = subprocess.run(([] if node == "-" else ["onnode", node]) + ["sh", "-c", script], capture_output=True, text=True)
    return done.returncode != 0, done.stdout


def tried(f, *args):
    try:
        return f(*args)
    except OSError as e:
        return errno.errorcode[e.errno]


def shape(name):
    s = os.lstat(name)
    return stat.filemode(s.st_mode), s.st_nlink if not stat.S_ISDIR(s.st_mode) else 0, s.st_uid, s.st_gid, s.st_size * stat.S_ISREG(s.st_mode)


def read(name):
    with open(name, "rb") as f:
        return f.read()


def python(script):
    return subprocess.Popen(([] if node == "-" else ["onnode", node]) + [sys.executable, "-Buc", script], stdin=subprocess.PIPE,
                            stdout=subprocess.PIPE, text=True)


# Counts 300 times, under a semaphore of sem_open(3), in memory of shm_open(3).
COUNT = """
import ctypes, sys
from multiprocessing import resource_tracker, shared_memory
resource_tracker.register = lambda *_: None
libc = ctypes.CDLL(None)
libc.sem_open.restype = ctypes.c_void_p
def count(memory):
    lock, n = ctypes.c_void_p(libc.sem_open(b"/lock", 0o100, 0o600, 1)), memory.buf.cast("q")
    for _ in range(300):
        assert libc.sem_wait(lock) == 0
        n[0] += 1
        libc.sem_post(lock)
    n.release()
"""


def mapped():
    exec(COUNT, here := {})
    memory = here["shared_memory"].SharedMemory("memory", create=True, size=1 << 20)
    memory.buf[5000:5005] = b"early"
    other = python(COUNT + "m = shared_memory.SharedMemory('memory'); print(bytes(m.buf[5000:5005])); count(m); m.buf[9000:9004] = b'late'; "
                   "print(); input(); print(bytes(m.buf[9000:9008]))")
    first = other.stdout.readline()
    here["count"](memory), other.stdout.readline()
    f = os.open("memory", os.O_RDWR)
    again = mmap.mmap(os.open("memory", os.O_RDONLY), 0, prot=mmap.PROT_READ)
    yield first.strip(), int.from_bytes(memory.buf[:8], "little"), os.pread(f, 4, 9000), again[9000:9004], os.pwrite(f, b"more", 9004), \
        there("dd if=memory bs=1 skip=9000 count=8; rm memory"), other.communicate("\n")[0].strip()
    there("head -c 8192 /dev/zero >theirs")
    f = os.open("theirs", os.O_RDWR)
    theirs = mmap.mmap(f, 0)
    theirs[:5] = b"hello"
    yield there("head -c 5 theirs; printf J | dd of=theirs conv=notrunc; echo tail >>theirs"), theirs[:5], os.pread(f, 9, 8192), \
        tried(mmap.mmap, os.open("theirs", os.O_RDONLY), 0), tried(mmap.mmap, os.open("theirs", os.O_PATH), 4096, mmap.MAP_SHARED, mmap.PROT_READ)
    there("rm theirs"), os.close(f)
    theirs[4096:4100] = b"last"
    yield theirs[4096:4100], theirs.close(), memory.close()


def steps():
    there("echo one >a; printf x >'ü b'; cp /bin/echo e")
    yield sorted(os.listdir()), shape("a"), read("a"), tried(os.open, "a", os.O_CREAT | os.O_EXCL), tried(os.mkdir, "a"), tried(read, "none")
    yield subprocess.check_output(["./e", "runs"]), mmap.mmap(os.open("e", os.O_RDONLY), 0, access=mmap.ACCESS_COPY)[:] == read("/bin/echo")
    a, log = os.open("a", os.O_RDWR), os.open("a", os.O_WRONLY | os.O_APPEND)
    yield there("echo two >>a"), os.write(log, b"three\n"), os.pread(a, 99, 0), os.pwrite(a, b"ONE", 0), there("cat a")
    yield os.ftruncate(a, 1 << 22), os.lseek(a, 0, os.SEEK_HOLE), os.posix_fallocate(a, 1 << 22, 10), there("stat -c %s a; truncate -s 3 a"), \
        os.fstat(a).st_size, os.pread(a, 99, 0), tried(os.posix_fallocate, a, 0, 1 << 50)
    big = os.urandom(3 << 20)
    yield os.pwrite(a, big, 0), read("a") == big, os.ftruncate(a, 0), os.fsync(a), fcntl.flock(a, fcntl.LOCK_EX)
    os.chmod("a", 0o640), os.chown("a", 7, 8), os.utime("a", ns=(1, 5 * 10**18 + 7))
    yield there("stat -c '%a %u %g %.9Y' a"), stranger(lambda: (tried(read, "a"), tried(os.unlink, "a"), tried(os.chmod, "a", 0o777)))
    yield stranger(lambda: os.close(os.open("s", os.O_CREAT, 0o666)) or shape("s")), there("stat -c %u s; rm s"), os.path.exists("s")
    yield there("rm a"), os.fstat(a).st_nlink, os.write(a, b"still"), os.pread(a, 9, 0), read(f"/proc/self/fd/{a}"), there("echo new >a"), read("a")
    with open("mine", "w") as f:
        f.write("mine")
    yield os.rename("a", "mine"), read("mine"), there("ls"), there("echo theirs >t")
    with open("over", "w") as f:
        f.write("over")
    yield os.rename("over", "t"), there("cat t; ls; mv t u; ln u v"), shape("u"), os.link("mine", "w"), tried(os.link, "mine", "u"), shape("w")
    os.makedirs("d/e"), os.chown("d", 0, 9), os.chmod("d", 0o2775), os.symlink("../u", "d/l"), os.mkfifo("d/f"), os.mkdir("d/g")
    socket.socket(socket.AF_UNIX).bind("d/s"), shutil.move("mine", "d/m"), os.setxattr("d/m", "user.k", b"v")
    yield [(name, shape("d/" + name)[::3]) for name in sorted(os.listdir("d")) if name != "m"], read("d/l"), read("d/m"), os.listxattr("d/m"), \
        tried(os.rmdir, "d"), tried(os.open, "n" * 256, os.O_CREAT)
    hidden = os.open(".", os.O_TMPFILE | os.O_RDWR, 0o600)
    yield os.write(hidden, b"whole"), os.link(f"/proc/self/fd/{hidden}", "h", src_dir_fd=hidden, follow_symlinks=True), there("cat h")
    yield from mapped()
    shutil.rmtree("d"), [os.unlink(name) for name in os.listdir()]
    yield os.listdir(), there("ls")


for step in steps():
    print(*step, flush=True)
print("end")
