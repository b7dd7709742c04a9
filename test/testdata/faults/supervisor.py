"""Runs the workers of TestFaults on one node, and restarts those that fail.

Usage: supervisor.py SEED, or supervisor.py setup
"""
import ctypes, fcntl, json, os, random, signal, socket, sys, time

import workloads

PR_SET_PDEATHSIG = 1


class Recorder:
    """A connection to the test process. A call returns once the test has recorded the event."""

    def __init__(self, worker):
        self.worker = worker
        connection = socket.socket(socket.AF_UNIX)
        connection.connect("/run/faults.sock")
        self.stream = connection.makefile("rwb")

    def __call__(self, kind, **fields):
        self.stream.write(json.dumps(dict(fields, kind=kind, worker=self.worker)).encode() + b"\n")
        self.stream.flush()
        return json.loads(self.stream.readline())


def work(worker):
    """Repeats the operation "WORKLOAD/METHOD" until its first error."""
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    random.seed(f"{sys.argv[1]} {workloads.NODE} {worker} {starts[worker]}")
    name, method = worker.split("/")
    report = Recorder(worker)
    try:
        workload = workloads.ALL[name](name, report)
        while True:
            getattr(workload, method)()
            time.sleep(random.uniform(0, workload.pause))
    except workloads.Violation as e:
        report("violation", text=str(e))
    except Exception as e:
        report("error", text=repr(e))


os.chdir("/")
if sys.argv[1] == "setup":
    for name, workload in workloads.ALL.items():
        workload.setup(name)
    sys.exit()

try:
    fcntl.flock(os.open("/run/faults.lock", os.O_CREAT), fcntl.LOCK_EX | fcntl.LOCK_NB)
except BlockingIOError:
    sys.exit()
report, running, starts = Recorder("supervisor"), {}, {}
while True:
    wanted = report("poll")["workers"]
    for worker in wanted:
        if worker not in running:
            starts[worker] = starts.get(worker, 0) + 1
            running[worker] = os.fork()
            if running[worker] == 0:
                try:
                    work(worker)
                finally:
                    os._exit(0)
    time.sleep(0.5)
    for worker, pid in list(running.items()):
        if worker not in wanted:
            os.kill(pid, signal.SIGKILL)
        ended, status = os.waitpid(pid, os.WNOHANG)
        if ended:
            del running[worker]
            if os.WIFSIGNALED(status):
                Recorder(worker)("error", text=signal.strsignal(os.WTERMSIG(status)))
