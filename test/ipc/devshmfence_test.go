package ipc_test

import (
	"testing"

	"ssi/internal/api"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestShmLockHomeDies: once a new file has replaced that of a dead node and is locked, the holders of the old lock
// change nothing.
func TestShmLockHomeDies(t *testing.T) {
	t.Parallel()
	c := harness.StartOneRoot(t, 3)
	c.Script(3, "echo first >/dev/shm/lock")
	c.Script(1, "echo old >/dev/shm/remote")
	c.Script(2, "echo old >/dev/shm/own")
	const lock, wait = "flock -s /dev/shm/lock ", "echo holds; until [ -e /run/go ]; do sleep 0.1; done; "
	const store = `/usr/bin/python3 -Sc "import mmap, os, sys
m = mmap.mmap(os.open(sys.argv[1], os.O_RDWR), 0); os.system(sys.argv[2]); m[0] = m[0]" `
	const status = " 2>/dev/null || echo $?"
	jobs := map[string]struct{ script, want string }{
		"own":       {lock + store + "/dev/shm/own '" + wait + "'", "holds\n137"},
		"remote":    {lock + store + "/dev/shm/remote '" + wait + "'", "holds\n137"},
		"late":      {lock + "sh -c '" + wait + store + "/dev/shm/own true'", "holds\n1"},
		"reader":    {lock + "sh -c '" + wait + "cat /dev/shm/own'", "holds\nold"},
		"bystander": {store + "/dev/shm/own '" + wait + "'", "holds"},
	}
	for name, job := range jobs {
		c.StartJob(2, name, job.script+status)
		c.WaitOutput(2, "cat /run/"+name, "holds")
	}
	c.StartJob(3, "home", lock+"sh -c '"+wait+"/bin/echo stale >>/dev/shm/remote'"+status)
	c.WaitOutput(3, "cat /run/home", "holds")
	testkit.Must(t, c.Pause(c.Context(), 3))
	c.WaitState(1, 3, api.Down)
	c.Script(1, "cd /dev/shm; flock lock true && echo second >lock && ln lock link")
	c.Must(2, "touch", "/run/go")
	for name, job := range jobs {
		c.ExpectEqual(name, c.WaitJob(2, name), job.want)
	}
	testkit.Must(t, c.Resume(c.Context(), 3))
	c.WaitState(1, 3, api.Up)
	c.WaitOutput(3, "cat /dev/shm/remote", "old")
	c.Must(3, "touch", "/run/go")
	c.ExpectEqual("a holder on the home node", c.WaitJob(3, "home"), "holds\n1")

	// Both files now have the name. It fails on all nodes, as do locks, until one file is renamed.
	c.WaitMatch(3, "localview ls /run/ssi/lock-claims | wc -l", "^0")
	c.Expect(nil, "for n in 1 2 3; do onnode $n cat /dev/shm/lock 2>&1; done; flock /dev/shm/link true 2>&1; true",
		"^(.*not unique.*\n){3}.*No locks available\n$")
	c.Script(1, "flock /dev/shm/remote onnode 3 localview mv /dev/shm/lock /dev/shm/saved")
	c.WaitOutput(1, "cat /dev/shm/saved", "first")
	c.Expect(nil, `cd /dev/shm; for n in 1 2 3; do onnode $n cat saved lock; done`, "^(first\nsecond\n){3}$")
	c.WaitMatch(3, "flock /dev/shm/lock sh -c 'echo new >>/dev/shm/remote'; cat /dev/shm/remote", "new")
}
