# shmtree.py NODE works in a directory of /dev/shm that was created on a node, and prints the result of each step. The
# output is the same for every node and on plain Linux, for which NODE is "-".
import errno, fcntl, mmap, os, shutil, socket, stat, struct, subprocess, sys
from sysv import call, stranger

os.chdir("/dev/shm")
os.umask(0o022)


def there(script):
    command = ([] if sys.argv[1] == "-" else ["onnode", sys.argv[1]]) + ["sh", "-c", script]
    done = subprocess.run(command, capture_output=True, text=True)
    return done.returncode != 0, done.stdout


def tried(f, *args):
    try:
        return f(*args)
    except OSError as e:
        return errno.errorcode[e.errno]


def shape(name):
    s = os.lstat(name)
    return stat.filemode(s.st_mode), s.st_nlink, s.st_uid, s.st_gid, s.st_rdev


def rename(old, new, flags):
    return call("renameat2", -100, old.encode(), -100, new.encode(), flags)


there("mkdir -m 3777 app; chgrp 9 app; echo text >app/lock; ln -s app/lock link; mkfifo fifo")
print("names", [(name, shape(name), tried(os.mkdir, name), tried(os.symlink, "x", name)) for name in sorted(os.listdir())])
lock = os.open("link", os.O_RDWR)
print("lock", fcntl.flock(lock, fcntl.LOCK_EX), there("flock -n app/lock true"), os.read(lock, 9), os.close(lock))

stranger(lambda: (os.mkdir("app/d"), os.symlink("d", "app/l"), os.mkfifo("app/p"), os.mknod("app/n"), os.open("app/f", os.O_CREAT, 0o666)))
os.mknod("app/c", stat.S_IFCHR | 0o600, os.makedev(1, 3))
print("made", [(e.name, shape(e), e.inode() == os.lstat(e).st_ino) for e in sorted(os.scandir("app"), key=str)], there("ls -aF app"))
print("refused", tried(os.rmdir, "app"), tried(os.mkdir, "app/" + "n" * 256), stranger(lambda: tried(os.unlink, "app/lock")))
os.setxattr("app/d", "system.posix_acl_default", b"\2\0\0\0" + b"".join(struct.pack("HHi", t, 7, -1) for t in (1, 4, 32)))
print("default acl", os.mkdir("app/d/e"), shape("app/d/e"), os.listxattr("app"))

hidden = os.open("app", os.O_TMPFILE | os.O_RDWR, 0o600)
os.write(hidden, b"early")
memory = mmap.mmap(hidden, 0)
memory[:] = b"later"
print("unnamed", os.link(f"/proc/self/fd/{hidden}", "app/d/h", src_dir_fd=hidden, follow_symlinks=True), there("cat app/l/h"))
new = os.open("app/new", os.O_CREAT | os.O_RDWR)
print("removed", there("echo kept >app/new; rm app/new"), os.read(new, 9))

NOREPLACE, EXCHANGE, WHITEOUT = 1, 2, 4
print("renamed", rename("app/f", "app/n", NOREPLACE), rename("app/f", "app/d/e", EXCHANGE), shape("app/f"),
      stranger(lambda: rename("app/n", "app/m", WHITEOUT)), shape("app/n"), os.rename("app/d", "top"), there("cat top/h"))
os.mkdir("mine"), os.symlink("top", "next")
print("replaced", tried(os.rename, "mine", "top"), os.rename("next", "link"), there("ls link/; rmdir mine"), sorted(os.listdir()))

server, client, pipe = socket.socket(socket.AF_UNIX), socket.socket(socket.AF_UNIX), os.open("app/p", os.O_RDWR)
print("used here", server.bind("app/s"), server.listen(), client.connect("app/s"), os.write(pipe, b"x"), os.read(pipe, 1))

shutil.rmtree("app"), shutil.rmtree("top"), os.unlink("link"), os.unlink("fifo")
print(os.listdir(), there("ls"))
print("end")
