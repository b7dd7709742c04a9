# stepper.py runs a daemon of this node one system call at a time, so that a test can kill it at an exact point.
from sysv import *

SEIZE, INTERRUPT, SYSCALL, WALL = 0x4206, 0x4207, 24, 0x40000000


def stepping(daemon, script):
    """Traces a daemon from another process, which then runs a script with the Stepper d. Returns a function that waits."""
    p = subprocess.Popen(["localview", sys.executable, "-BSu", __file__, daemon, script], stdout=subprocess.PIPE)
    with p.stdout:
        assert p.stdout.readline() == b"\n"

    def wait():
        assert p.wait() == 0

    return wait


class Stepper:
    def __init__(self, daemon):
        self.command, self.stopped = "ssi " + daemon, None
        self.pid, seen = int(subprocess.check_output(["pgrep", "-o", "-P", "1", "-xf", self.command])), set()
        while new := set(map(int, os.listdir(f"/proc/{self.pid}/task"))) - seen:
            for tid in new:
                call("ptrace", SEIZE, tid, 0, 9), call("ptrace", INTERRUPT, tid, 0, 0)  # TRACESYSGOOD, TRACECLONE
            seen |= new

    def until(self, holds):
        """Runs the daemon and its helpers until a condition holds at the start or end of a call."""
        while not (self.stopped and holds()):
            if self.stopped:
                call("ptrace", SYSCALL, self.stopped, 0, self.signal)
            tid, status = os.waitpid(-1, WALL)
            self.stopped = os.WIFSTOPPED(status) and tid
            self.signal = status >> 8 if status >> 8 < 0x80 else 0

    def writes(self, text):
        """Reports whether the current call is a write(2) with a text near its start."""
        with contextlib.suppress(OSError), open(f"/proc/{self.pid}/mem", "rb", 0) as memory:  # the thread has exited
            number, *args = open(f"/proc/{self.stopped}/syscall").read().split()
            return number == "1" and text.encode() in os.pread(memory.fileno(), min(int(args[2], 16), 64), int(args[1], 16))

    def kill(self):
        """Kills all processes that share the daemon's memory, as the out-of-memory killer does."""
        KCMP, VM = 312, 1
        pids = [int(name) for name in os.listdir("/proc") if name.isdigit()]
        for pid in [pid for pid in pids if call("syscall", KCMP, self.pid, pid, VM, 0, 0) == 0]:
            call("kill", pid, signal.SIGKILL)


if __name__ == "__main__":
    d = Stepper(sys.argv[1])
    print(), exec(sys.argv[2])
