"""A parent and a child that share pages of a private file mapping and of a stack-like area since fork.

On SIGUSR1 the parent writes to the FIFO "dialog" whether both have the right content, and which pages they share.
"""
import ctypes
import mmap
import os
import signal

PAGE, GROWSDOWN, FILE_PAGE = 4096, 0x100, 0x20


def entries(pid: int, memory: mmap.mmap) -> list[bytes]:
    """Returns the entries of proc_pid_pagemap(5) for a mapping in a process."""
    with open(f"/proc/{pid}/pagemap", "rb", buffering=0) as pagemap:
        pagemap.seek(ctypes.addressof(ctypes.c_char.from_buffer(memory)) // PAGE * 8)
        return [pagemap.read(8) for _ in range(len(memory) // PAGE)]


def holds(memory: mmap.mmap, pages: bytes) -> bool:
    """Reports whether each page is filled with its byte."""
    return memory[:] == b"".join(bytes([b]) * PAGE for b in pages)


signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
with open("mapped", "w+b") as f:
    f.write(b"".join(bytes([b]) * PAGE for b in b"ABCDE"))
    f.flush()
    file = mmap.mmap(f.fileno(), 4 * PAGE, mmap.MAP_PRIVATE, offset=PAGE)
stack = mmap.mmap(-1, 3 * PAGE, mmap.MAP_PRIVATE | GROWSDOWN)
file[:3 * PAGE] = b"x" * PAGE + bytes(PAGE) + b"y" * PAGE
stack[:] = b"s" * 3 * PAGE
answers, answer = os.pipe()
child = os.fork()
if not child:
    file.madvise(mmap.MADV_DONTNEED, 2 * PAGE, PAGE)
    stack[:PAGE] = b"c" * PAGE
    while True:
        os.write(answer, b"%d" % (holds(file, b"x\0DE") and holds(stack, b"css")))
        signal.sigwait([signal.SIGUSR1])
os.read(answers, 1)
with open("dialog", "w") as dialog:
    print(os.getpid(), file=dialog)
while signal.sigwait([signal.SIGUSR1]):
    os.kill(child, signal.SIGUSR1)
    right = os.read(answers, 1) == b"1" and holds(file, b"x\0yE") and holds(stack, b"sss")
    shared = [int(a[:6] == b[:6]) for m in (file, stack) for a, b in zip(entries(os.getpid(), m), entries(child, m))]
    right = right and bool(entries(child, file)[3][7] & FILE_PAGE)  # nobody has changed that page
    with open("dialog", "w") as dialog:
        print(right, *shared, file=dialog)
