"""Kills daemons while the reader of a FIFO migrates; see TestFifoSurvivesDaemons.

fifocrashes.py write             writes numbered lines to the FIFO until it is told to stop
fifocrashes.py crash SEED ROUNDS
"""

import os
import random
import subprocess
import sys
import tempfile
import time

import crashpoints


def write():
    """Opens the FIFO for each line, and prints the lines that it has written."""
    number = 0
    while not os.path.exists("stop"):
        number += 1
        with open("fifo", "w") as fifo:
            print(number, file=fifo)
        print(number, flush=True)
        time.sleep(0.02)  # a migration needs a moment without a writer


def read(name):
    with open(name) as file:
        return file.read().split()


def await_line(name, line):
    deadline = time.monotonic() + crashpoints.TIMEOUT
    while line not in read(name):
        assert time.monotonic() < deadline, f"{name} lacks line {line}"
        time.sleep(0.02)


def crash(seed, rounds):
    random.seed(seed)
    killers = crashpoints.Killers()

    def run(*command):
        return subprocess.run(command, capture_output=True, text=True, timeout=crashpoints.TIMEOUT)

    def play(*point):
        os.chdir(tempfile.mkdtemp(dir="/srv"))
        os.mkfifo("fifo")
        reader = "setsid -f sh -c 'echo $$ >pid; exec cat <>fifo' </dev/null >>got 2>&1"
        assert run("onnode", "2", "sh", "-c", reader).returncode == 0
        writer = f"setsid -f sh -c '{sys.executable} -B {__file__} write; echo end' </dev/null >>want 2>&1"
        assert run("onnode", "2", "sh", "-c", writer).returncode == 0
        await_line("got", "1")
        pid, = read("pid")
        calls = killers.during(lambda: print(run("migrate", "-j", "3", pid).stderr, end=""), *point)
        for node in "23":
            assert run("onnode", node, "true").returncode == 0  # waits for the restart
        open("stop", "w").close()
        await_line("want", "end")
        assert run("sh", "-c", "echo end >fifo").returncode == 0
        await_line("got", "end")
        assert sorted(read("got")) == sorted(read("want")), set(read("got")) ^ set(read("want"))
        assert run("ssi", "kill", pid).returncode == 0
        return calls

    # After the decision to commit, the reader becomes its holder and its copy is resumed.
    for point in (2, "exec", 1), (2, "exec:iod", 1), (3, "detach", play(3, "none", 1)["detach"]):
        assert killers.crash(play, *point), "the daemon did not make that call"
    for victim in (2, 3) if rounds else ():
        killers.sample(play, victim, rounds)
    print(f"survived {killers.kills} crashes")


{"write": write, "crash": crash}[sys.argv[1]](*map(int, sys.argv[2:]))
