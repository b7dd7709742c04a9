# streams.py KIND sends random data through cat on node 2 and checks every byte, until /run/enough exists. It creates
# /run/KIND.ok after each block.
import fcntl, os, random, socket, subprocess as sp, sys, termios, threading, tty

kind = sys.argv[1]
remote = ["onnode", "2", "sh", "-c"]
master, slave = os.openpty()
tty.setraw(slave)
if kind == "socket":
    master, slave = (s.detach() for s in socket.socketpair())
session = dict(start_new_session=True, preexec_fn=lambda: fcntl.ioctl(slave, termios.TIOCSCTTY, 0))
pipes = dict(stdin=sp.PIPE, stdout=sp.PIPE)
args, options = {
    "pipe": (remote + ["cat"], pipes),
    "stderr": (remote + ["cat >&2"], dict(stdin=sp.PIPE, stderr=sp.PIPE)),
    "terminal": (remote + ["cat"], dict(stdin=slave, stdout=slave, **session)),
    "tty": (remote + ["cat"], dict(stdin=sp.PIPE, stdout=slave, **session)),
    "socket": (remote + ["cat"], dict(stdin=slave, stdout=slave)),
    "migrated": (["cat"], dict(stderr=sp.DEVNULL, **pipes)),
    "unplaced": (["localview"] + remote + ["cat"], pipes),
}[kind]
cat = sp.Popen(args, **options)
os.close(slave)
source = open(cat.stdin.fileno() if cat.stdin else master, "wb", closefd=False)
sink = cat.stdout or cat.stderr or open(master, "rb")


def echo(size):
    data = random.randbytes(size)
    writer = threading.Thread(target=lambda: (source.write(data), source.flush()), daemon=True)
    writer.start()
    assert sink.read(size) == data, "the data has changed"
    writer.join()


echo(1)
if kind == "migrated":
    sp.run(["migrate", "2", str(cat.pid)], stdout=sp.DEVNULL, check=True)
while not os.path.exists("/run/enough"):
    echo(random.randrange(1, 300000))
    open(f"/run/{kind}.ok", "w").close()
if cat.stdin:
    cat.stdin.close()
    assert cat.wait() == 0, cat.returncode
else:
    cat.terminate()
    assert cat.wait() == -15, cat.returncode
