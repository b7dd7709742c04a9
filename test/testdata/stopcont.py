# stopcont.py has one child. For each input line it stops and continues the child many times, through a pidfd or by
# PID, and prints "ok". The last signal must always decide whether the child runs.
import os, select, signal, sys, time

ECHO = signal.SIGRTMIN  # the child answers each with one byte
signal.pthread_sigmask(signal.SIG_BLOCK, [ECHO])
answers, to = os.pipe()
pid = os.fork()
if not pid:
    os.dup2(to, 0), os.closerange(1, 99)
    while True:
        signal.sigwait([ECHO]), os.write(0, b"!")
os.close(to)
pidfd = os.pidfd_open(pid)
senders = {"pidfd": lambda sig: signal.pidfd_send_signal(pidfd, sig), "kill": lambda sig: os.kill(pid, sig)}


def runs(send):
    send(ECHO)
    return select.select([answers], [], [], 15)[0] and os.read(answers, 9) == b"!"


def stops():
    deadline = time.monotonic() + 15
    while not os.waitid(os.P_PIDFD, pidfd, os.WSTOPPED | os.WNOHANG):
        if time.monotonic() > deadline:
            return False
        time.sleep(0.0001)
    return True


try:
    for line in map(str.strip, sys.stdin):
        send = senders[line]
        for i in range(100):
            send(signal.SIGSTOP)
            assert stops(), f"{line} SIGSTOP {i} was lost"
            send(signal.SIGCONT)
            assert i % 2 or runs(send), f"{line} SIGCONT {i} was lost"
        for i in range(100):  # SIGCONT races with the report of the stop
            send(signal.SIGSTOP), time.sleep(i * 0.00003), send(signal.SIGCONT)
            assert runs(send), f"{line} early SIGCONT {i} was lost"
        print("ok", flush=True)
finally:
    os.kill(pid, signal.SIGKILL)
