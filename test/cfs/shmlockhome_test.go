package cfs_test

import (
	"testing"

	"ssi/internal/testkit"
	"ssi/test/harness"
)

// The holders of a lock whose file in /dev/shm has ended with its node cannot write once a new file is locked.
func TestLostLockHome(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3)
	c.WaitSettled(3)
	c.Script(3, ": >/dev/shm/lock")
	c.Script(2, "cd /srv; echo old | tee write >store; mkfifo /run/write.go /run/store.go")
	for name, steps := range map[string][2]string{"write": {"pass", `os.write(f, b"bad")`},
		"store": {"m = mmap.mmap(f, 0); m[0] = m[0]", `m[:3] = b"bad"`}} {
		c.StartJob(2, name, `flock -s /dev/shm/lock /usr/bin/python3 -Suc 'import mmap, os
f = os.open("/srv/`+name+`", os.O_RDWR); `+steps[0]+`
print("holds"); os.open("/run/`+name+`.go", os.O_RDONLY); `+steps[1]+`' 2>/dev/null || echo refused`)
		c.WaitOutput(2, "cat /run/"+name, "holds")
	}
	c.StartJob(2, "next", `/usr/bin/python3 -Suc 'import fcntl, os
print("ready")
while os.path.exists("/dev/shm/lock"): pass
fcntl.flock(os.open("/dev/shm/lock", os.O_CREAT), fcntl.LOCK_EX)
for name in "write", "store": os.open(f"/run/{name}.go", os.O_WRONLY)'`)
	c.WaitOutput(2, "cat /run/next", "ready")
	testkit.Must(t, c.Crash(c.Context(), 3))
	for _, name := range []string{"write", "store"} {
		c.ExpectEqual(name, c.WaitJob(2, name), "holds\nrefused")
	}
	c.ExpectEqual("the files", c.Script(1, "cat /srv/write /srv/store"), "old\nold")
}
