# parent.py has pidfds of its children, as a program of Go has, and leads its session. For each line that it reads it signals and stops
# them all, makes one more, and prints "ok". At the end of its input it ends them, and itself with status 42.
import os, select, signal, sys, time

ECHO = signal.SIGRTMIN  # a child answers each with one byte
signal.pthread_sigmask(signal.SIG_BLOCK, [ECHO])


class Child:
    def __init__(self):
        self.answers, to = os.pipe()
        self.pid = os.fork()
        if not self.pid:
            os.dup2(to, 0), os.closerange(1, 99), os.write(0, b"!")
            while True:
                signal.sigwait([ECHO]), os.write(0, b"!")
        os.close(to)
        self.fd = os.pidfd_open(self.pid)
        self.says(b"!")

    def send(self, sig):
        signal.pidfd_send_signal(self.fd, sig)

    def says(self, want):
        assert select.select([self.answers], [], [], 60)[0] and os.read(self.answers, 9) == want

    def wait(self, what):
        info = os.waitid(os.P_PIDFD, self.fd, what)
        return info.si_code, info.si_status

    def stands_still(self):  # the child itself, wherever it is
        for _ in range(6000):
            if "State:\tT" in open(f"/proc/{self.pid}/status").read():
                return True
            time.sleep(0.01)


children = [Child(), Child(), Child()]
for line in sys.stdin:
    os.killpg(0, ECHO)
    for c in children:
        c.says(b"!"), c.send(0), c.send(ECHO), c.says(b"!"), c.send(signal.SIGSTOP)
        assert c.wait(os.WSTOPPED) == (os.CLD_STOPPED, signal.SIGSTOP) and c.stands_still()
        c.send(signal.SIGCONT), c.send(ECHO), c.says(b"!")
        assert not select.select([c.fd], [], [], 0)[0]
    children.append(Child())
    print("ok", flush=True)

for i, c in enumerate(children[1:]):
    sig = (signal.SIGKILL, signal.SIGTERM)[i % 2]
    c.send(sig), c.says(b"")
    assert select.select([c.fd], [], [], 60)[0] and c.wait(os.WEXITED) == (os.CLD_KILLED, sig)
children[0].send(signal.SIGTERM)  # it arrives though its sender has ended
os._exit(42)
