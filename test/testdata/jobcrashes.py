"""Kills rexecd or iod at random points while the job of jobstate.py migrates; see TestJobSurvivesDaemons.

jobcrashes.py SEED ROUNDS
"""

import functools
import os
import random
import signal
import subprocess
import sys

import crashpoints

HOME = 2


def run(*command):
    return subprocess.run(list(map(str, command)), capture_output=True, text=True, timeout=crashpoints.TIMEOUT)


def check():
    """Returns the node of the job."""
    for node in 1, 2, 3:
        assert run("onnode", node, "true").returncode == 0  # waits for the restart
    os.kill(pid, signal.SIGUSR1)
    assert (answer := run("cat", "/srv/dialog").stdout) == "ok\n", answer
    return int(run("where_pid", pid).stdout)


def migrate(node):
    print(run("migrate", "-j", node, pid).stderr, end="", flush=True)


def play(source, target, *point):
    if check() != source:
        migrate(source)
        assert check() == source
    print(f"{source} to {target}: ", end="")
    calls = killers.during(lambda: migrate(target), *point)
    assert check() in ((source, target) if calls["killed"] else (target,))
    return calls


def play_iod(source, target, victim, name, number):
    return play(source, target, victim, name + ":iod", number)


seed, rounds = map(int, sys.argv[1:])
random.seed(seed)
killers = crashpoints.Killers()
with open("/srv/pid") as file:
    pid = int(file.read())
# Some members have become holders; some run on the target; the holders have ended, and some members are restored.
for route, point in ((HOME, 3), (HOME, "exec", 3)), ((3, 1), (1, "detach", 3)), ((1, HOME), (HOME, "connect", 19)):
    assert killers.crash(functools.partial(play, *route), *point), "the daemon did not make that call"
    for victim in route if rounds else ():
        killers.sample(functools.partial(play, *route), victim, rounds)
        killers.sample(functools.partial(play_iod, *route), victim, rounds // 3)
# The end of the first holder has just orphaned the stopped one. Only holders that were processes are related.
for _ in range(1 + rounds // 3):
    migrate(HOME)
    assert killers.crash(functools.partial(play, 1, HOME), HOME, "kill", 2), "the daemon did not make that call"
print(f"survived {killers.kills} crashes")
