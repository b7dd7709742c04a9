# shmtmpfs.py NODE prints properties by which a program could tell /dev/shm from a tmpfs, for files created on a node. The output is the
# same for every node and on plain Linux, for which NODE is "-".
import ctypes, errno, fcntl, itertools, mmap, os, shutil, socket, stat, struct, subprocess, sys
from sysv import Child, stranger

RWF_NOAPPEND = 0x20
libc = ctypes.CDLL(None, use_errno=True)
os.chdir("/dev/shm")


def there(script):
    return subprocess.check_output(([] if sys.argv[1] == "-" else ["onnode", sys.argv[1]]) + ["sh", "-c", script], text=True).strip()


def tried(f, *args):
    try:
        return f(*args)
    except OSError as e:
        return errno.errorcode[e.errno]


def kind(file):
    """The type of a file system. The path is page-aligned, because the filter lets two offsets in a page pass for libselinux."""
    result, page = (ctypes.c_long * 15)(), mmap.mmap(-1, 4096)
    if isinstance(file, str):
        page.write(file.encode())
    failed = libc.statfs((ctypes.c_char * 1).from_buffer(page), result) if isinstance(file, str) else libc.fstatfs(file, result)
    return errno.errorcode[ctypes.get_errno()] if failed else hex(result[0])


there("head -c 8192 /dev/zero >file; chmod 600 file")
fd = os.open("file", os.O_RDWR)
os.mkdir("dir", 0o700), os.mkdir("dir/below"), os.symlink("/sys", "out")
print("type", [kind(f) for f in (fd, "/dev/shm", "/dev/shm/", "/dev/shm/file", ".", "dir/below", "out", "/dev/shm/out", "none")],
      stranger(lambda: (kind("/dev/shm/dir"), kind("/dev/shm/dir/below"))))
print("type from outside", os.chdir("/dev"), [kind(f) for f in ("shm", "//dev/./shm", "../dev/shm/file")], os.chdir("shm"))
print("inodes", {e.inode() == os.lstat(e).st_ino < 1 << 32 for e in os.scandir()}, there("stat -c %i file") == str(os.fstat(fd).st_ino),
      subprocess.check_output(["stat", "-c%W", "file"]) != b"0\n")

(r, w), memory, copy = os.pipe(), mmap.mmap(fd, 0), os.open("copy", os.O_RDWR | os.O_CREAT)
readers = {"copy_file_range": lambda f: os.pread(copy, os.copy_file_range(f, copy, 4, 0, 0), 0),
           "sendfile": lambda f: os.read(r, os.sendfile(w, f, 0, 4)), "splice": lambda f: os.read(r, os.splice(f, w, 4, offset_src=0))}
for name, read in readers.items():
    source, stale = os.open("file", os.O_RDONLY), 0
    for i in range(50):
        memory[:4] = b"%4d" % i
        stale += read(source) != memory[:4]
    print(name, stale, there("printf text 1<>file"), read(source))
    # The first call on a descriptor must not use pages that another descriptor or a private mapping has cached.
    sources, stale = [os.open("file", os.O_RDONLY) for _ in range(51)], 0
    for i, source in enumerate(sources):
        memory[:4] = b"%4d" % i
        stale += read(source) != memory[:4]
    there("printf old. >cached")
    source = os.open("cached", os.O_RDONLY)
    with mmap.mmap(source, 0, mmap.MAP_PRIVATE, mmap.PROT_READ) as private:
        print(name, "first calls", stale, private[:4], there("printf new. 1<>cached"), read(source))

entries = (1, 6, -1), (4, 0, -1), (16, 6, -1), (32, 0, -1), (2, 6, int(stranger(os.geteuid)))
write = lambda: tried(lambda: os.write(os.open("file", os.O_WRONLY), b"x"))
print("acl", stranger(write), os.setxattr(fd, "system.posix_acl_access", b"\2\0\0\0" + b"".join(struct.pack("HHi", *e) for e in sorted(entries))),
      os.chmod(fd, 0o6770), stranger(write), there("stat -c %a file"), os.setxattr(fd, "user.k", b"v" * 999), sorted(os.listxattr(fd)),
      len(os.getxattr(fd, "user.k")))

GETFLAGS, SETFLAGS, FSGETXATTR, NODUMP, NOATIME, COMPRESS = 0x80086601, 0x40086602, 0x801c581f, 0x40, 0x80, 4
for f, flags in itertools.product((fd, os.open("dir", os.O_RDONLY)), (NODUMP | NOATIME, COMPRESS, 0)):
    chattr = lambda: tried(fcntl.ioctl, f, SETFLAGS, struct.pack("i", flags))
    print("flags", stranger(chattr), chattr(), tried(fcntl.ioctl, f, GETFLAGS, bytes(4)),
          tried(fcntl.ioctl, f, FSGETXATTR, bytes(28)))


def append(flags):
    with open(os.open("kept", os.O_WRONLY | os.O_APPEND), "wb", 0) as f:
        return fcntl.fcntl(f, fcntl.F_SETFL, flags), fcntl.lockf(f, fcntl.LOCK_EX), os.pwrite(f.fileno(), b"+", 0)


# The reader opens the file before or after it is protected, and stays while the protection ends.
for flag, early in itertools.product("ia", (False, True)):
    there("printf old >kept"), os.mknod("other")
    reader = early and open("kept", "rb", 0)
    there(f"chattr +{flag} kept")
    with reader or open("kept", "rb", 0) as reader:
        print("protected", flag, [tried(os.open, "kept", how) for how in (os.O_WRONLY, os.O_RDWR, os.O_TRUNC)], tried(append, os.O_APPEND),
              tried(append, 0), tried(os.truncate, "kept", 1), tried(os.chmod, "kept", 0), tried(os.unlink, "kept"), tried(os.link, "kept", "second"),
              tried(os.rename, "other", "kept"), tried(os.rename, "kept", "other"), tried(os.setxattr, "kept", "user.k", b""), reader.read())
        there(f"chattr -{flag} kept")
        print("unprotected", tried(os.truncate, "kept", 2), tried(append, 0), os.pread(reader.fileno(), 9, 0), os.unlink("kept"), os.unlink("other"))
    subprocess.check_call(["chattr", "+" + flag, "dir"])
    print("protected directory", tried(os.mknod, f"dir/{early}"), tried(os.rmdir, "dir/below"), subprocess.call(["chattr", "-" + flag, "dir"]))


def call32(number, *args):
    """A system call of i386. Arguments of type bytes are passed by address. It returns the result, and the memory of the last argument."""
    page = mmap.mmap(-1, 4096, mmap.MAP_PRIVATE | 0x40, 7)  # MAP_32BIT
    at = ctypes.addressof(ctypes.c_char.from_buffer(page))
    page.write(struct.pack("<BBI", 0x53, 0xb8, number))  # push rbx; mov eax, number
    for mov, offset, arg in zip((0xbb, 0xb9, 0xba), (1024, 2048, 3072), args):  # ebx, ecx, edx
        if isinstance(arg, bytes):
            page[offset:offset + len(arg)], arg = arg, at + offset
        page.write(struct.pack("<BI", mov, arg))
    page.write(b"\xcd\x80\x5b\xc3")  # int 0x80; pop rbx; ret
    return ctypes.CFUNCTYPE(ctypes.c_int)(at)(), page[offset:offset + 88]


def calls32():
    call32(8, b"dir/i386", 0o666)  # creat
    for layout, call in ("<3I24x2I20xI", (99, b".")), ("<3I24x2I20xI", (100, fd)), ("<2IQ40x2I20xI", (268, b".", 84)), ("<2IQ40x2I20xI", (269, fd, 84)):
        result, memory = call32(*call, b"\1" * 88)
        magic, size, blocks, *rest = struct.unpack_from(layout, memory)
        print("statfs of i386", result, hex(magic), size, blocks == os.statvfs(".").f_blocks, rest, flush=True)


os.setxattr("dir", "system.posix_acl_default", b"\2\0\0\0" + b"".join(struct.pack("HHi", t, 7, -1) for t in (1, 4, 32)))
umask = os.umask(0o77)
libc.syscall(437, -100, b"dir/openat2", struct.pack("3Q", os.O_CREAT, 0o666, 0), ctypes.c_long(24))
socket.socket(socket.AF_UNIX).bind("dir/bind")
sys.stdout.flush()
os.waitpid(os.fork() or calls32() or os._exit(0), 0)  # the kernel may lack these calls
os.umask(umask)
print("default acl", [tried(lambda: oct(os.stat("dir/" + name).st_mode)) for name in ("openat2", "bind", "i386")])

changes = [lambda f: os.write(f, b"x"), lambda f: os.ftruncate(f, 1), lambda f: os.posix_fallocate(f, 0, 9),
           lambda f: os.copy_file_range(copy, f, 1, 0), lambda f: os.fchown(f, -1, -1), lambda f: os.fchown(f, -1, 4711), os.utime]
for owner, groups, mode in itertools.product((4711, 7), ([], [8]), (0o2666, 0o6666, 0o2676)):
    def changed(change):
        os.chown(fd, owner, 8), os.chmod(fd, mode)
        result = Child(lambda: os.setgroups(groups) or os.setgid(4711) or os.setuid(4711) or tried(change, fd)).result()
        return result, oct(os.fstat(fd).st_mode)
    print("set-group-ID", owner, groups, oct(mode), *map(changed, changes))

# The size changes elsewhere, and nothing here asks for it.
for home in lambda script: subprocess.check_call(script, shell=True), there:
    home("rm -f log; : >log")
    log, appender = os.open("log", os.O_RDWR), os.open("log", os.O_WRONLY | os.O_APPEND)
    for change in "printf abc >>log", "truncate -s 9 log", "fallocate -l 20 log", "truncate -s 2 log":
        there(change)
        print(change, os.copy_file_range(log, copy, 99, 0, 0), os.pwritev(log, [b"+"], 0, os.RWF_APPEND),
              tried(os.pwritev, appender, [b"-"], 1, RWF_NOAPPEND), os.pread(log, 99, 0))

makers = [os.mkdir, lambda name: os.symlink("target", name)] + \
    [lambda name, t=t: os.mknod(name, t | 0o600, os.makedev(1, 3)) for t in (stat.S_IFREG, stat.S_IFIFO, stat.S_IFSOCK, stat.S_IFCHR, stat.S_IFBLK)]
for make in makers:
    for replaced in False, True:
        make("old"), make("new")
        held = os.open("old", os.O_PATH | os.O_NOFOLLOW)
        if replaced:
            os.rename("new", "old")
        subprocess.check_call(["rm", "-df", "old", "new"])
        print("removed", tried(os.chown, f"/proc/self/fd/{held}", 7, 8), tried(lambda: os.fstat(held)[3:6]), tried(lambda: os.readlink("", dir_fd=held)))

shutil.rmtree("dir"), [os.unlink(name) for name in os.listdir()]
print("end")
