"""Holds a pidfd of the process in the file "pid"; see TestPidfdFollowsProcess.

For each line on the FIFO ARG.ask, it sends that signal through the pidfd. It answers on ARG.answer with the result,
and with whether the pidfd is readable. After a signal other than 0, it waits for that.
"""
import os, select, signal, sys

name = sys.argv[1]
pidfd = os.pidfd_open(int(open("pid").read()))
answer = os.getpid()
while True:
    with open(name + ".answer", "w") as f:
        print(answer, file=f)
    with open(name + ".ask") as f:
        number = int(f.read())
    try:
        answer = signal.pidfd_send_signal(pidfd, number) or "sent"
    except OSError as e:
        answer = e.strerror
    if select.select([pidfd], [], [], 60 if number else 0)[0]:
        answer += ", ended"
