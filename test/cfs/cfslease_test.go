package cfs_test

import (
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// staleWriter holds a lock until /run/go appears, and then writes to other files, also by way of node 1.
const staleWriter = `flock -o /srv/lock sh -c 'echo holds; until [ -e /run/go ]; do sleep 0.1; done
	onnode 1 sh -c "echo stale >/srv/data"; migrate 1 $$; echo stale >/dev/shm/data; echo stale >/srv/data' || :`

// refusesStaleWriter lets that script continue after another node has taken its lock and written "new".
func refusesStaleWriter(c *harness.Cluster, n id.Node) {
	c.T.Helper()
	c.WaitOutput(n, "ssi status", "are lost, and their holders cannot write")
	c.Must(n, "touch", "/run/go")
	if said := c.WaitJob(n, "writer"); strings.Count(said, "Input/output error") != 2 ||
		strings.Count(said, "relies on a file lock that was lost") != 2 {
		c.T.Errorf("the holder of the lost lock says %q", said)
	}
	c.Script(n, "flock /srv/lock sh -ec 'test $(cat /srv/data) = new; echo newer >/srv/data'")
}

// TestCFSUnreachableServer: a node that loses only the link to its server is expelled, and is not UP again until the
// link works.
func TestCFSUnreachableServer(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.StartCFS(t, 3)
	expelsBehindCut(c, 5-electClient(c))
}

// TestCFSServerUnreachableFromLeader: the outcome is the same if that node is the leader, which first declares the
// server dead.
func TestCFSServerUnreachableFromLeader(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.StartCFS(t, 3)
	expelsBehindCut(c, electClient(c))
}

// TestCFSServersUnreachableFromEachOther: the root's server also prevails over a leader that serves another disk.
func TestCFSServersUnreachableFromEachOther(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	device := harness.LoopDevice(t, harness.EmptyDisk(t).Path)
	c := harness.StartCFS(t, 3)
	leader := electClient(c)
	c.Script(leader, "mknod /dev/d b "+device+"; mkdir /srv/d; mount /dev/d /srv/d; echo shared >/srv/d/file")
	c.WaitOutput(1, "cat /srv/d/file", "shared")
	expelsBehindCut(c, leader)
}

// electClient makes node 2 or 3 the leader and returns it.
func electClient(c *harness.Cluster) id.Node {
	c.WaitSettled(3)
	if c.WaitState(2, 1, api.Up).InitNode == 1 {
		testkit.Must(c.T, c.Pause(c.Context(), 1))
		c.WaitState(2, 1, api.Down)
		testkit.Must(c.T, c.Resume(c.Context(), 1))
	}
	return c.WaitState(2, 1, api.Up).InitNode
}

// expelsBehindCut cuts the link between node 1 and the client far, and expects the other client to keep working.
func expelsBehindCut(c *harness.Cluster, far id.Node) {
	near := 5 - far
	c.StartJob(far, "writer", staleWriter)
	c.WaitOutput(far, "cat /run/writer", "holds")
	c.StartJob(near, "next", "flock /srv/lock sh -c 'echo new >/srv/data'")
	testkit.Must(c.T, c.Cut(c.Context(), 1, far, false))
	c.WaitState(near, far, api.ComingUp)
	c.WaitJob(near, "next")
	c.WaitOutput(near, "ssi status", "cannot reach node 1, the server of /, and stays COMINGUP")
	c.WaitState(near, far, api.ComingUp)
	c.ExpectEqual("the leader", c.WaitState(near, 1, api.Up).InitNode.String(), near.String())
	testkit.Must(c.T, c.Heal(c.Context(), 0, 0))
	c.WaitState(near, far, api.Up)
	refusesStaleWriter(c, far)
}

// TestCFSLeaseOfStoppedDaemons: the command of `ssi lock` stops with its node's lease, even if the node's daemons are
// stopped. It continues if the lock is intact, and is killed if another node could get it.
func TestCFSLeaseOfStoppedDaemons(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3)
	c.WaitSettled(3)
	c.WaitOutput(3, "ssi lock -n a echo free", "free")
	c.StartJob(3, "writer", staleWriter)
	c.StartJob(3, "command", `ssi lock a sh -c '(sleep 1001 &); sleep 1001' || echo ended with $?`)
	c.WaitOutput(3, "cat /run/writer", "holds")
	await := func(want string) {
		t.Helper()
		testkit.Eventually(t, "the states of the command's processes are "+want, func() bool {
			return c.Must(3, "sh", "-c", `for p in $(pgrep -xf "sleep 1001"); do ps -o s= $p; done | tr -d '\n'`) == want
		})
	}
	signal := func(n id.Node, sig string) { c.Must(n, "pkill", sig, "-P", "1", "-xf", "ssi (node|cfs)") }
	await("SS")

	for n := id.Node(1); n <= 3; n++ { // nobody is left to declare a node dead
		signal(n, "-STOP")
	}
	await("TT")
	signal(3, "-CONT")
	// A leader that continued could declare node 3 dead at once. A new one counts from its election.
	c.Must(1, "pkill", "-KILL", "-P", "1", "-xf", "ssi node")
	signal(1, "-CONT") // these two have a quorum only together
	await("SS")
	signal(2, "-CONT")
	c.WaitSettled(3)

	signal(3, "-STOP")
	c.Script(2, "ssi lock a flock /srv/lock sh -c 'echo new >/srv/data'")
	await("TT")
	signal(3, "-CONT")
	if said := c.WaitJob(3, "command"); !strings.Contains(said, "has lost the lock") || !strings.HasSuffix(said, "137") {
		t.Errorf("ssi lock says %q", said)
	}
	await("")
	refusesStaleWriter(c, 3)
}

// A lost lock protects the files of the other file system too: one in /dev/shm those on CFS, and the reverse.
func TestLostLocksAcrossFileSystems(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3)
	c.WaitSettled(3)
	c.Script(1, ": >/dev/shm/lock; echo old >/dev/shm/remote")
	const wait = "echo holds; until [ -e /run/go ]; do sleep 0.1; done; "
	const mapFile = `/usr/bin/python3 -Sc "import mmap, os, sys
m = mmap.mmap(os.open(sys.argv[1], os.O_RDWR), 0); os.system(sys.argv[2]); m[:3] = bytes(3)" `
	c.StartJob(3, "writer", `flock /dev/shm/lock sh -c '`+wait+`onnode 1 rm /srv/data; echo stale >/srv/data' || :`)
	c.StartJob(3, "mapper", `echo old >/dev/shm/own; flock /srv/a `+mapFile+`/dev/shm/own '`+wait+`' || echo ended with $?`)
	c.StartJob(3, "late", `flock /srv/b sh -c '`+wait+mapFile+`/dev/shm/remote true' || :`)
	c.WaitOutput(3, "cat /run/writer /run/mapper /run/late", "holds\nholds\nholds")
	testkit.Must(t, c.Pause(c.Context(), 3))
	c.WaitState(1, 3, api.Down)
	c.Script(1, "flock /dev/shm/lock flock /srv/a flock /srv/b sh -c 'echo new >/srv/data'")
	testkit.Must(t, c.Resume(c.Context(), 3))
	c.WaitState(1, 3, api.Up)
	c.WaitOutput(1, "flock /srv/a cat /dev/shm/own", "old")
	c.Must(3, "touch", "/run/go")
	for name, want := range map[string]string{"writer": "Input/output error", "mapper": "137", "late": "Input/output error"} {
		if said := c.WaitJob(3, name); !strings.Contains(said, want) {
			t.Errorf("%s says %q, want %q", name, said, want)
		}
	}
	c.ExpectEqual("the files", c.Script(1, "cat /srv/data /dev/shm/own /dev/shm/remote"), "new\nold\nold")
	c.Script(3, "flock /dev/shm/lock sh -c 'echo newer >/srv/data'")
}

// CFS learns of a lost lock in /dev/shm without iod, and changes wait while it cannot read the list of such locks.
func TestLostLockWithoutIOD(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3)
	c.WaitSettled(3)
	c.Script(1, ": >/dev/shm/lock")
	// The writer uses only builtins: a child would wait for iod when it closes the lock file.
	c.StartJob(3, "writer", `mkfifo /run/go; flock /dev/shm/lock sh -c 'echo holds; read x </run/go
		read x </srv/data; echo $$ >/run/pid; echo stale >/srv/data' || :`)
	c.WaitOutput(3, "cat /run/writer", "holds")
	c.Must(3, "sh", "-ec", "pkill -STOP -P 1 -xf 'ssi iod'; cd /run/ssi; mv lock-claims aside; touch lock-claims")
	testkit.Must(t, c.Pause(c.Context(), 3))
	c.WaitState(1, 3, api.Down)
	c.Script(1, "flock /dev/shm/lock sh -c 'echo new >/srv/data'")
	testkit.Must(t, c.Resume(c.Context(), 3))
	c.Must(3, "sh", "-c", "echo >/run/go")
	testkit.Eventually(t, "the writer waits", func() bool {
		wchan, _ := c.Try(3, "sh", "-c", "cat /proc/$(cat /run/pid)/wchan")
		return wchan == "request_wait_answer"
	})
	c.Must(3, "sh", "-ec", "cd /run/ssi; ln -s aside link; mv -T link lock-claims")
	testkit.Eventually(t, "the write fails", func() bool {
		return strings.Contains(c.Must(3, "cat", "/run/writer"), "Input/output error")
	})
	c.Must(3, "pkill", "-CONT", "-P", "1", "-xf", "ssi iod")
	c.ExpectEqual("the file", c.Script(1, "cat /srv/data"), "new")
}

// `onnode -l` has the mounts of the moment, so that it neither misses a disk nor keeps one that was unmounted.
func TestLocalViewFollowsMounts(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 2)
	c.Script(2, `mkdir /srv/m; mount -t tmpfs none /srv/m; touch /srv/m/file; onnode -l 2 test -e /srv/m/file
		umount /srv/m; onnode -l 2 test ! -e /srv/m/file`)
}

// A lab pauses a node although one of its programs waits for CFS.
func TestPauseWithWaitingProgram(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3)
	c.WaitSettled(3)
	c.StartJob(1, "holder", "flock /srv/lock sh -c 'echo holds; sleep 1000'")
	c.WaitOutput(1, "cat /run/holder", "holds")
	c.StartJob(2, "waiter", "flock /srv/lock true")
	c.WaitOutput(2, "cat /proc/$(localview pgrep -xf 'flock /srv/lock true')/wchan", "request_wait_answer")
	testkit.Must(t, c.Pause(c.Context(), 2))
	c.WaitState(1, 2, api.Down)
	testkit.Must(t, c.Resume(c.Context(), 2))
}

// A node gives up its copies of shared memory before it is declared dead, even if a daemon is stopped.
func TestSharedMemoryLease(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 3, harness.WithProfile("lan"))
	c.WaitSettled(3)
	for _, daemon := range []string{"iod", "node"} {
		mapFile := `/usr/bin/python3 -Sc "import mmap, os
m = mmap.mmap(os.open('/dev/shm/` + daemon + `', os.O_RDWR), 0); `
		c.Script(1, "printf old >/dev/shm/"+daemon)
		c.StartJob(3, daemon, "rm -f /run/go; mkfifo /run/go; "+mapFile+
			`print(os.getpid(), m[:], flush=True); open('/run/go'); print('read', m[:], flush=True)" || :`)
		c.WaitOutput(3, "cat /run/"+daemon, "old")
		c.Must(3, "pkill", "-STOP", "-P", "1", "-xf", "ssi "+daemon)
		testkit.Must(t, c.Loss(c.Context(), 3, 0, 1))
		c.WaitState(1, 3, api.Down)
		c.Script(1, mapFile+`m[:] = b'new'"`)
		c.Must(3, "sh", "-c", ": >/run/go")
		testkit.Eventually(t, "the reader waits or has ended", func() bool {
			out, _ := c.Try(3, "sh", "-c", "read pid rest </run/$0; cat /run/$0 /proc/$pid/wchan", daemon)
			if strings.Contains(out, "read b'") {
				t.Fatalf("with a stopped %s: %s", daemon, out)
			}
			return strings.Contains(out, "handle_userfault") || strings.Contains(out, "status")
		})
		c.Try(3, "pkill", "-CONT", "-P", "1", "-xf", "ssi "+daemon)
		testkit.Must(t, c.Heal(c.Context(), 0, 0))
		c.WaitSettled(3)
	}
}
