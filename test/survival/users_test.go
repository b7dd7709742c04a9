package survival_test

import (
	"testing"

	"ssi/test/harness"
)

// TestSemaphoreShares: a user who creates POSIX semaphores until that fails leaves some for another user and for root.
func TestSemaphoreShares(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 1, harness.WithProfile("lan"))
	c.Script(1, "touch /dev/shm/started")
	c.Must(1, "sh", "-c", "prlimit --nofile=1024: -p $(pgrep -P 1 -xf 'ssi iod')")
	c.ExpectEqual("three users", c.Script(1, `/usr/bin/python3 -c '
import errno, multiprocessing.synchronize, os
held = []
for uid in 5001, 5002, 0:
    before = len(held)
    os.seteuid(0), os.seteuid(uid)
    try:
        while True: held.append(multiprocessing.Lock())
    except OSError as e: print(len(held) - before > 8, errno.errorcode[e.errno])
print(os.listdir("/dev/shm"))'`), "True ENFILE\nTrue ENFILE\nTrue ENFILE\n['started']")
}
