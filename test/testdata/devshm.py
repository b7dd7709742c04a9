# devshm.py NODE uses files in /dev/shm together with a process on a node, and prints what comes of each step. That is the same for
# every node, and on plain Linux, for which NODE is "-".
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
    shutil.rmtree("d"), [os.unlink(name) for name in os.listdir()]
    yield os.listdir(), there("ls")


for step in steps():
    print(*step, flush=True)
print("end")
