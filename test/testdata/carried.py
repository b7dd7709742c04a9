# carried.py holds pidfds, and descriptors in flight in its own sockets. Its arguments are processes that it watches
# and finally kills. For each input line it runs the repeatable checks and prints "ok". At EOF it runs the remaining
# checks and exits with status 42.
import os, select, signal, socket as s, sys, threading

others, heard = [int(pid) for pid in sys.argv[1:]], []
signal.signal(signal.SIGUSR1, lambda *_: heard.append(1))


def ended(pidfd, wait=0):
    return bool(select.select([pidfd], [], [], wait)[0])


def child(status):
    pidfd = os.pidfd_open(os.fork() or os._exit(status))
    assert ended(pidfd, 60)
    return pidfd


def send(through, data, *files):
    s.send_fds(through, [data], files)
    for fd in files:
        os.close(fd)


def receive(c, n):
    return s.recv_fds(c, n, 9)[:2]


thread = threading.Thread(target=threading.Event().wait, daemon=True)
thread.start()
own, of_thread, gone = os.pidfd_open(os.getpid(), os.O_NONBLOCK), os.pidfd_open(thread.native_id, os.O_EXCL), child(0)
os.waitid(os.P_PIDFD, gone, os.WEXITED)
zombie, watched, epoll = others and child(7), [os.pidfd_open(pid) for pid in others], select.epoll()
for pidfd in own, *watched:
    epoll.register(pidfd, select.EPOLLIN)

stream, messages, inner = s.socketpair(), s.socketpair(type=s.SOCK_DGRAM), s.socketpair(type=s.SOCK_SEQPACKET)
memory, pipe, kept = os.memfd_create("memory"), os.pipe(), os.open("/etc/passwd", os.O_RDONLY)
os.write(memory, b"content"), os.lseek(memory, 3, 0), os.write(pipe[1], b"piped")
stream[0].send(b"before"), send(stream[0], b"with", memory, os.dup(kept)), stream[0].send(b"after"), send(stream[0], b"!", pipe[0])
stream[0].close()
send(inner[0], b"deep", os.eventfd(5), os.pidfd_open(os.getpid()), os.open("/proc/self/stat", os.O_RDONLY))
messages[0].send(b"plain"), send(messages[0], b"socket", inner[1].detach())

descriptors = sorted(os.listdir("/proc/self/fd"))
for line in sys.stdin:
    heard.clear(), signal.pidfd_send_signal(own, signal.SIGUSR1)
    while not heard:
        pass
    assert not epoll.poll(0) and not ended(of_thread) and ended(gone) and not os.get_blocking(own)
    assert f"Pid:\t{thread.native_id}\n" in open(f"/proc/self/fdinfo/{of_thread}").read()
    for pidfd in watched:
        signal.pidfd_send_signal(pidfd, 0)
    assert sorted(os.listdir("/proc/self/fd")) == descriptors
    print("ok", flush=True)

try:
    signal.pidfd_send_signal(gone, 0)
    sys.exit("a process that has ended gets signals")
except ProcessLookupError:
    pass
assert not zombie or os.waitid(os.P_PIDFD, zombie, os.WEXITED).si_status == 7
for pidfd in watched:
    signal.pidfd_send_signal(pidfd, signal.SIGTERM)
    assert epoll.poll()[0][0] == pidfd
    epoll.unregister(pidfd)

assert receive(stream[1], 6) == (b"before", [])
data, (memory, same) = receive(stream[1], 99)
os.read(kept, 2)
assert (data, os.read(memory, 9), os.lseek(same, 0, 1), receive(stream[1], 5)) == (b"with", b"tent", 2, (b"after", []))
data, (reader,) = receive(stream[1], 99)
os.write(pipe[1], b" on")
assert (data, os.read(reader, 99), stream[1].recv(9), receive(messages[1], 99)) == (b"!", b"piped on", b"", (b"plain", []))
data, (count, pidfd, stat) = receive(s.socket(fileno=receive(messages[1], 99)[1][0]), 99)
assert (data, os.eventfd_read(count), ended(pidfd), int(os.read(stat, 99).split()[0])) == (b"deep", 5, False, os.getpid())
os._exit(42)
