"""The workloads of TestFaults. Each is correct on one Linux machine, also across power cuts.

A write stores the ID of its operation and the number of writes so far. faults_history_test.go defines the events.
"""
import fcntl, hashlib, mmap, os, random, socket, sqlite3, struct, subprocess, time

import lmdb

DISK = "/srv/d/"
NODES = (1, 2, 3)
NODE = int(os.uname().nodename.removeprefix("node"))


class Violation(Exception):
    """A call succeeded with wrong data."""


def encode(op, count, size):
    head = struct.pack("<II", op, count)
    return head + hashlib.shake_128(head).digest(size - len(head))


def decode(record, size):
    op, count = struct.unpack_from("<II", record.ljust(8))
    if record != encode(op, count, size):
        raise Violation(f"corrupt: a record of {size} bytes has {len(record)} and begins with {record[:24].hex()}")
    return op, count


def store(path, data):
    with open(path, "wb") as f:
        f.write(data)
        f.flush()
        os.fsync(f.fileno())


def write_synced(fd, data):
    if os.write(fd, data) != len(data):
        raise OSError("short write")
    os.fsync(fd)


class Workload:
    pause = 1  # the longest time between two operations, in seconds

    def __init__(self, name, report):
        self.name, self.path, self.report = name, DISK + name, report
        self.open()

    @classmethod
    def setup(cls, name):
        """Creates the files, once for the cluster."""

    def open(self):
        """Opens the files, once for each process."""

    def begin(self):
        return self.report("begin", object=self.name)["id"]


class Locked(Workload):
    """Read-modify-write under a lock. Subclasses provide lock, load, commit and unlock."""

    def read(self):
        self.begin()
        self.observe(*self.peek())
        self.report("ack")

    def write(self):
        op = self.begin()
        self.lock()
        self.report("locked")
        last, count = self.load()
        self.observe(last, count)
        time.sleep(random.uniform(0, 0.2))  # so that faults often hit a lock holder
        self.report("write")
        self.commit(op, count + 1, last)
        self.report("ack")
        self.unlock()

    def observe(self, last, count):
        self.report("read", last=last, count=count)

    def peek(self):
        return self.load()

    def unlock(self):
        pass


class Database(Locked):
    """Each transaction adds a row that names its predecessor."""

    size = 500

    def audit(self):
        """One worker checks the database while the others wait: nodes that scan it together evict each other's cache."""
        if not self.report("settings")["audit"]:  # only after the last fault: a check reports I/O errors as damage
            return
        with open(self.path + ".audit", "a+") as mark:
            fcntl.flock(mark, fcntl.LOCK_EX)
            if os.fstat(mark.fileno()).st_size == 0:
                self.check()
                mark.write("passed")

    def check_rows(self, rows):
        last = 0
        for i, (count, record) in enumerate(rows):
            op, previous = decode(record, self.size)
            if (count, previous) != (i, last):
                raise Violation(f"corrupt: row {i} has key {count} and follows write {previous}, want {last}")
            last = op


class SQLite(Database):
    @classmethod
    def setup(cls, name):
        db = sqlite3.connect(DISK + name, isolation_level=None)
        if name.endswith("wal"):
            db.execute("PRAGMA journal_mode=WAL")
        db.execute("CREATE TABLE log(count INTEGER PRIMARY KEY, op UNIQUE, record)")
        db.execute("INSERT INTO log VALUES(0, 0, ?)", [encode(0, 0, cls.size)])
        db.close()

    def open(self):
        self.directory = os.open(DISK, os.O_RDONLY)
        self.db = sqlite3.connect(self.path, isolation_level=None)
        self.audit()

    def check(self):
        if (result := self.db.execute("PRAGMA integrity_check").fetchall()) != [("ok",)]:
            raise Violation(f"corrupt: {result}")
        self.check_rows(self.db.execute("SELECT count, record FROM log ORDER BY count").fetchall())

    def execute(self, statement):
        """Waits for a busy database: a process that exited instead would not witness the fault."""
        while True:
            try:
                return self.db.execute(statement).fetchall()
            except sqlite3.OperationalError as e:
                if e.sqlite_errorcode != sqlite3.SQLITE_BUSY:
                    raise

    def lock(self):
        self.execute("BEGIN IMMEDIATE")

    def load(self):
        [(count, record)] = self.execute("SELECT count, record FROM log ORDER BY count DESC LIMIT 1") or [(0, b"")]
        return decode(record, self.size)[0], count

    def commit(self, op, count, last):
        self.db.execute("INSERT INTO log VALUES(?, ?, ?)", [count, op, encode(op, last, self.size)])
        self.execute("COMMIT")
        if not self.name.endswith("wal"):
            os.fsync(self.directory)  # SQLite commits by removing the journal, and by default does not sync that


class LMDB(Database):
    @classmethod
    def setup(cls, name):
        with lmdb.open(DISK + name) as env, env.begin(write=True) as txn:
            txn.put(bytes(4), encode(0, 0, cls.size))

    def open(self):
        self.env = lmdb.open(self.path, map_size=1 << 30)
        self.env.reader_check()  # frees the slots of killed readers
        self.audit()

    def check(self):
        with self.env.begin() as txn:
            self.check_rows((int.from_bytes(key, "big"), record) for key, record in txn.cursor())

    def lock(self):
        self.txn = self.env.begin(write=True)

    def peek(self):
        with self.env.begin() as self.txn:
            return self.load()

    def load(self):
        cursor = self.txn.cursor()
        cursor.last()
        return decode(cursor.value(), self.size)[0], int.from_bytes(cursor.key(), "big")

    def commit(self, op, count, last):
        self.txn.put(count.to_bytes(4, "big"), encode(op, last, self.size))
        self.txn.commit()


class Counter(Locked):
    """A counter under flock(2) of another file on the same disk."""

    lock_path, set_lock = DISK + "counter.lock", fcntl.flock

    @classmethod
    def setup(cls, name):
        store(cls.lock_path, b"")
        store(DISK + name, bytes(8))

    def open(self):
        self.lock_fd, self.fd = os.open(self.lock_path, os.O_RDWR), os.open(self.path, os.O_RDONLY)

    def lock(self):
        self.set_lock(self.lock_fd, fcntl.LOCK_EX)

    def unlock(self):
        self.set_lock(self.lock_fd, fcntl.LOCK_UN)

    def peek(self):
        # Without the lock a read can overlap a write, also on ext4.
        while (value := self.load()) != self.load():
            pass
        return value

    def load(self):
        if len(data := os.pread(self.fd, 9, 0)) != 8:
            raise Violation(f"corrupt: the counter has {len(data)} bytes")
        return struct.unpack("<II", data)

    def commit(self, op, count, last):
        fd = os.open(self.path, os.O_WRONLY)
        write_synced(fd, struct.pack("<II", op, count))
        os.close(fd)


class RootCounter(Counter):
    """A counter under a record lock on the root, which has another server."""

    lock_path, set_lock = "/srv/counter.lock", fcntl.lockf


class PrivateCounter(Locked):
    """A counter in a mapped file on the root. Each node has its own, so it depends only on the root's server."""

    @classmethod
    def setup(cls, name: str) -> None:
        for node in NODES:
            store(f"/srv/{name}-{node}", bytes(8))

    def open(self) -> None:
        self.name += f"-{NODE}"
        self.file = open("/srv/" + self.name, "r+b")
        self.mapping = mmap.mmap(self.file.fileno(), 8)
        self.words = memoryview(self.mapping).cast("Q")

    def lock(self) -> None:
        fcntl.lockf(self.file, fcntl.LOCK_EX)

    def unlock(self) -> None:
        fcntl.lockf(self.file, fcntl.LOCK_UN)

    def load(self) -> tuple[int, int]:
        return divmod(self.words[0], 1 << 32)

    def commit(self, op: int, count: int, last: int) -> None:
        self.words[0] = op << 32 | count
        self.mapping.flush()


class SharedMemory(Locked):
    """A counter in a mapping of /dev/shm. When a fault destroys the object, the test names a new one."""

    def begin(self):
        name = self.report("settings")["shm"]
        op = self.report("begin", object=name)["id"]
        if name != self.name:
            self.name, self.file = name, open("/dev/shm/" + name, "r+b")
            self.words = memoryview(mmap.mmap(self.file.fileno(), 8)).cast("Q")
        return op

    def lock(self):
        fcntl.flock(self.file, fcntl.LOCK_EX)

    def unlock(self):
        fcntl.flock(self.file, fcntl.LOCK_UN)

    def load(self):
        return divmod(self.words[0], 1 << 32)

    def commit(self, op, count, last):
        self.words[0] = op << 32 | count


class Rename(Workload):
    """Each node replaces its own file atomically, and reads those of all nodes."""

    size = 10000

    @classmethod
    def setup(cls, name):
        os.mkdir(DISK + name)
        for node in NODES:
            store(f"{DISK}{name}/{node}", encode(0, 0, cls.size))

    def open(self):
        self.directory = os.open(self.path, os.O_RDONLY)

    def observe(self, node):
        op = self.report("begin", object=f"{self.name}-{node}")["id"]
        try:
            with open(f"{self.path}/{node}", "rb") as f:
                last, count = decode(f.read(), self.size)
        except FileNotFoundError as e:
            raise Violation(f"lost: {e}")
        self.report("read", last=last, count=count)
        return op, count

    def read(self):
        self.observe(random.choice(NODES))
        self.report("ack")

    def write(self):
        op, count = self.observe(NODE)
        self.report("write")
        store(f"{self.path}/{NODE}.new", encode(op, count + 1, self.size))
        os.rename(f"{self.path}/{NODE}.new", f"{self.path}/{NODE}")
        os.fsync(self.directory)
        self.report("ack")


class Append(Workload):
    """All nodes append to one file without a lock."""

    size = 64  # divides the block size, so a full disk leaves no partial record
    overlap = 64  # records that are read again

    @classmethod
    def setup(cls, name):
        store(DISK + name, b"")

    def open(self):
        self.reader, self.writer, self.first = open(self.path, "rb", 0), None, 0

    def read(self):
        self.begin()
        self.observe()

    def write(self):
        self.writer = self.writer or os.open(self.path, os.O_WRONLY | os.O_APPEND)
        op = self.begin()
        self.report("write")
        write_synced(self.writer, encode(op, 0, self.size))
        self.report("appended")
        self.observe()

    def observe(self):
        self.reader.seek(self.first * self.size)
        data = self.reader.read()
        records = [data[i : i + self.size] for i in range(0, len(data), self.size)]
        ops = [0 if record == bytes(self.size) else decode(record, self.size)[0] for record in records]
        self.report("records", count=self.first, records=ops)
        self.report("ack")
        self.first += max(0, len(ops) - self.overlap)


class Migrate(Workload):
    """A child keeps the blocks that it receives by TCP and answers with their checksum, while its parent moves it."""

    pause, block = 4, 32 << 10

    def open(self):
        self.memory, self.node = random.randbytes(16 * self.block), NODE
        with socket.create_server((f"10.85.0.{NODE}", 0)) as listener:
            address, self.child = listener.getsockname(), os.fork()
            if self.child == 0:
                try:
                    self.serve(address)
                finally:
                    os._exit(0)
            connection = listener.accept()[0]
        self.stream = connection.makefile("rwb")

    def absorb(self, block):
        self.memory = self.memory[len(block) :] + block
        return hashlib.sha256(self.memory).digest()

    def serve(self, address):
        os.closerange(3, 1024)
        os.dup2(0, 1)
        os.dup2(0, 2)
        stream = socket.create_connection(address).makefile("rwb")
        while len(block := stream.read(self.block)) == self.block:
            stream.write(self.absorb(block))
            stream.flush()

    def send(self, data):
        self.stream.write(data)
        self.stream.flush()

    def move(self):
        self.begin()
        block, split = random.randbytes(self.block), random.randrange(self.block)
        self.node = random.choice([n for n in NODES if n != self.node])
        self.send(block[:split])
        modes = ["full", "post"] if self.node == NODE else ["full", "post", "pre"]  # no pre-copy towards home
        command = ["migrate", "--memory", random.choice(modes), str(self.node), str(self.child)]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as migrate:
            time.sleep(random.uniform(0, 0.1))  # the rest arrives before, during or after the move
            self.send(block[split:])
            refusal = migrate.stderr.read()
        self.verify(block)
        self.send(block)
        self.verify(block)
        self.report("refused" if migrate.returncode else "ack", text=refusal.strip())

    def verify(self, block):
        want = self.absorb(block)
        if len(got := self.stream.read(len(want))) < len(want):
            raise EOFError("the child closed its connection")
        if got != want:
            raise Violation(f"corrupt: process {self.child} has a wrong checksum after a move to node {self.node}")


class Onnode(Workload):
    """cat runs on another node: start runs it once for each block, and echo keeps it running."""

    pause, cat = 2, None
    targets = [n for n in NODES if n != NODE]

    def spawn(self):
        pipe = subprocess.PIPE
        return subprocess.Popen(["onnode", str(random.choice(self.targets)), "cat"], stdin=pipe, stdout=pipe, stderr=pipe)

    def start(self):
        self.begin()
        cat, block = self.spawn(), random.randbytes(10000)
        self.verify(cat, block, *cat.communicate(block))

    def echo(self):
        self.begin()
        self.cat, block = self.cat or self.spawn(), random.randbytes(10000)
        self.cat.stdin.write(block)
        self.cat.stdin.flush()
        got = self.cat.stdout.read(len(block))
        self.verify(self.cat, block, got, len(got) < len(block) and self.cat.communicate()[1])

    def verify(self, cat, want, got, message):
        if cat.returncode and want.startswith(got):
            raise ChildProcessError(f"status {cat.returncode}: {message}")
        if got != want:
            raise Violation(f"corrupt: cat returned {len(got)} wrong bytes for {len(want)}, status {cat.returncode}")
        self.report("ack")


class PrivateOnnode(Onnode):
    """cat runs on the root's server."""

    targets = [1]


ALL = {
    "sqlite-wal": SQLite,
    "sqlite-rollback": SQLite,
    "lmdb": LMDB,
    "append": Append,
    "rename": Rename,
    "counter": Counter,
    "root-counter": RootCounter,
    "shm": SharedMemory,
    "migrate": Migrate,
    "onnode": Onnode,
    "private-counter": PrivateCounter,
    "private-onnode": PrivateOnnode,
}
