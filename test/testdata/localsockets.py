"""A user's server with listeners on node-local names; see TestJobTakesSocketNames.

localsockets.py serve   writes its PID to the FIFO /srv/dialog, and answers each client with the listener's name
localsockets.py ask     prints what is wrong with the listeners that this node should have
localsockets.py crash SEED ROUNDS   migrates the server between nodes 2 and 3 while rexecd is killed there
"""
import os, random, select, socket, stat, struct, subprocess, sys

USER, DIRECTORY = 4242, "/run/app/user"
ABSTRACT = "\0abstract".ljust(108, "\0")  # as in a C program that passes the size of the whole structure
# The type of each socket, the name that it is bound to, and the one by which clients find it.
SOCKETS = [
    (socket.SOCK_STREAM, DIRECTORY + "/plain", DIRECTORY + "/plain"),
    (socket.SOCK_SEQPACKET, "/var" + DIRECTORY + "/packets", DIRECTORY + "/packets"),
    (socket.SOCK_STREAM, ABSTRACT, ABSTRACT),
    (socket.SOCK_STREAM, "relative", DIRECTORY + "/relative"),
    (socket.SOCK_STREAM, DIRECTORY + "/old", DIRECTORY + "/renamed"),
    (socket.SOCK_STREAM, DIRECTORY + "/unlinked", None),
]


def serve():
    os.makedirs(DIRECTORY, 0o750)
    os.chown(DIRECTORY, USER, USER)
    os.setgroups([]), os.setgid(USER), os.setuid(USER), os.umask(0o027), os.chdir(DIRECTORY)
    listeners = [socket.socket(socket.AF_UNIX, kind) for kind, _, _ in SOCKETS]
    for s, (_, name, _) in zip(listeners, SOCKETS):
        s.bind(name)
        s.listen(7)
    os.rename("old", "renamed"), os.unlink("unlinked"), os.chdir("/")
    with open("/srv/dialog", "w") as f:
        print(os.getpid(), file=f)
    while True:
        for s in select.select(listeners, [], [])[0]:
            with s.accept()[0] as client:
                client.send(repr((s.getsockname(), listeners[-1].getsockname())).encode())


def expect(what, got, want):
    if got != want:
        print(f"{what!r}: got {got!r}, want {want!r}")


def ask():
    expect("files", sorted(os.listdir(DIRECTORY)), ["packets", "plain", "relative", "renamed"])
    for name in DIRECTORY, DIRECTORY + "/plain", DIRECTORY + "/renamed":
        st = os.stat(name)
        expect(name, (st.st_uid, st.st_gid, stat.S_IMODE(st.st_mode)), (USER, USER, 0o750))
    for kind, name, found in SOCKETS[:-1]:
        with socket.socket(socket.AF_UNIX, kind) as s:
            s.connect(found)
            expect(found, struct.unpack("3i", s.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[1:], (USER, USER))
            names = eval(s.recv(999))
            expect(found, names[1], SOCKETS[-1][1])
            if not found.endswith("renamed"):
                expect(found, os.fsdecode(names[0]), name)
    print("asked")


def crash(seed, rounds):
    import crashpoints
    random.seed(seed)
    killers = crashpoints.Killers()
    with open("/srv/pid") as f:
        pid = f.read().strip()

    def run(*command):
        return subprocess.run(command, capture_output=True, text=True, timeout=crashpoints.TIMEOUT)

    def check():
        for node in "23":
            assert run("onnode", node, "true").returncode == 0  # waits for the restart
        found = run("where_pid", pid)
        assert (node := found.stdout.strip()), found
        asked = run("onnode", node, sys.executable, sys.argv[0], "ask")
        assert asked.stdout == "asked\n", (node, asked)
        return node

    def play(*point):
        moves = [run("migrate", "-j", "2", pid)] if check() != "2" else []
        assert check() == "2", moves
        calls = killers.during(lambda: moves.append(run("migrate", "-j", "3", pid)), *point)
        assert check() == "3" or calls["killed"], moves
        return calls

    for victim in 2, 3:
        connects = play(victim, "none", 1)["connect"]
        for number in range(1, connects + 1):  # some are requests to iod
            killers.crash(play, victim, "connect", number)
        # The source's commit, the freeze before it, and the hidden name of the unlinked socket.
        for call in ["kill", "memfd_create"] if victim == 2 else ["bind"]:
            killers.crash(play, victim, call, play(victim, "none", 1)[call])
        killers.sample(play, victim, rounds)
    print(f"survived {killers.kills} crashes")


{"serve": serve, "ask": ask, "crash": crash}[sys.argv[1]](*map(int, sys.argv[2:]))
