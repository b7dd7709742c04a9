"""Replaces the file argv[1] by rename, and checks in between that the name always exists."""
import errno
import os
import sys

target: str = sys.argv[1]
own: str = f"{target}.{os.getpid()}"
for i in range(60):
    with open(own, "x") as f:
        f.write(f"{own} {i}\n")
    os.rename(own, target)
    for _ in range(5):
        try:
            with open(target) as f:
                assert f.read().endswith("\n")
        except OSError as e:  # the kernel repeats the lookup only once if the file is replaced during the open
            if e.errno != errno.ESTALE:
                raise
