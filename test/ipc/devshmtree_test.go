package ipc_test

import (
	"errors"
	"testing"

	"ssi/internal/api"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestShmTree checks that /dev/shm is one name space, for all types of files and at any depth.
func TestShmTree(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.StartOneRoot(t, 3, "sysv.py", "shmtree.py", "ringopen.py")
	step := func(name string, f func(*harness.Cluster)) {
		c.Subtest(name, f)
		c.Script(1, "onall localview sh -c 'rm -rf /dev/shm/*'")
	}
	step("as on Linux", func(c *harness.Cluster) { asOnLinux(c, "shmtree.py") })
	step("racing mkdir", shmRacingMkdir)
	step("mkdir as a lock", shmMkdirLock)
	step("endpoints", shmEndpoints)
	step("node-local directory", shmLocalDirectory)
	step("scope", shmScope)
	step("moved directory", shmMovedDirectory)
	step("removed directory", shmRemovedDirectory)
	step("migration", shmTreeMigration)
	step("declared dead", shmNamesOfDeadNode)
	c.Subtest("interrupted rename", shmInterruptedRename)
}

// One caller creates each directory, and the others can use it at once.
func shmRacingMkdir(c *harness.Cluster) {
	c.Expect(nil, `cd /dev/shm; for n in 1 2 3; do onnode $n /usr/bin/python3 -Sc 'import os
os.setuid(4711)
for path in (str(i) + "/d" * depth for i in range(30) for depth in range(3)):
    try: os.mkdir(path), os.write(1, b"\n")
    except FileExistsError: pass' & done | wc -l`, "^90\n$")
}

func shmMkdirLock(c *harness.Cluster) {
	c.Expect(nil, `cd /dev/shm; mkdir app; : >count; for lock in lock app/lock; do
for n in 1 2 3; do onnode $n /usr/bin/python3 -Sc 'import os, sys
left = 10
while left:
    try: os.mkdir(sys.argv[1])
    except FileExistsError: continue
    os.truncate("count", os.stat("count").st_size + 1), os.rmdir(sys.argv[1]); left -= 1' $lock & done; wait; done
stat -c %s count; onnode 2 stat -c %h .`, "^60\n1\n$")
}

// A FIFO or socket is refused outside the node that created it, even on the home of its directory.
func shmEndpoints(c *harness.Cluster) {
	c.Expect(nil, `cd /dev/shm; onnode 2 mkdir d; mkdir -p d; mkfifo p d/p
use() { onnode $1 /usr/bin/python3 -Sc 'import errno, os, socket
for d in "./", "d/":
    try: '"$2"'; print("ok")
    except OSError as e: print(errno.errorcode[e.errno])'; }
use 1 'socket.socket(socket.AF_UNIX).bind(d + "s")'
use 1 'os.open(d + "p", os.O_RDWR)'
use 2 'os.stat(d + "p"), os.chmod(d + "s", 0o600)'
use 2 'os.open(d + "p", os.O_RDWR)'
use 2 'socket.socket(socket.AF_UNIX).connect(d + "s")'
use 2 'socket.socket(socket.AF_UNIX).bind(d + "s")'`, "^(ok\n){6}(EREMOTE\n){4}(EADDRINUSE\n){2}$")
	c.Expect(nil, "for n in 1 2; do onnode $n /usr/bin/python3 -S /srv/ringopen.py /dev/shm/p; done", "^ok\nEREMOTE\n$")
}

func shmLocalDirectory(c *harness.Cluster) {
	c.Expect(nil, `cd /dev/shm; localview mkdir own; touch own/file; onnode 2 sh -c 'ls; mkdir own app' 2>&1
onnode 2 localview touch app/file; mv app/file .; ls; localview mkdir app; ! ls app 2>&1`,
		"^.*own.*not unique.*\napp\nfile\nown\n.*app.*not unique.*\n$")
}

// With the scope of an upgraded cluster, each node has its own directories.
func shmScope(c *harness.Cluster) {
	c.Expect(nil, `cd /dev/shm; ssi ipc shm; ssi ipc shm some 2>&1; echo $?; ssi ipc shm regular; ssi ipc shm
for n in 1 2; do onnode $n sh -c "mkdir -p a/b; mv a/b b; ln -s $n b/l"; done
ssi ipc shm all; mkdir new; for n in 1 2; do onnode $n readlink b/l; done; onnode 3 ls`,
		"^all\n.*unknown scope.*\nTry .*\n2\nregular\n1\n2\nnew\n$")
}

// A working directory follows a rename on another node.
func shmMovedDirectory(c *harness.Cluster) {
	c.Expect(nil, `mkdir -p /dev/shm/a/b /dev/shm/c; for n in 1 2; do onnode $n sh -ec 'cd /dev/shm/a/b
onnode 3 sh -c "cd /dev/shm; mv a/b c/new"
timeout 20 sh -c "until readlink /proc/self/cwd | grep -x /dev/shm/c/new; do :; done"; ls ..; mv ../new ../../a/b'; done`,
		"^(/dev/shm/c/new\nnew\n){2}$")
}

// A working directory that another node has removed or replaced does not become the new directory of that name.
func shmRemovedDirectory(c *harness.Cluster) {
	for _, change := range []string{"rm -r a; mkdir -p a/b", "rmdir a/b; mkdir a/b", "mkdir a/c; mv -T a/c a/b"} {
		c.Expect(nil, `for n in 1 2; do rm -rf /dev/shm/a; mkdir -p /dev/shm/a/b; onnode $n sh -ec 'cd /dev/shm/a/b
(cd /dev/shm; onnode 3 sh -c "`+change+`")
timeout 20 sh -c "until readlink /proc/self/cwd | grep deleted; do :; done" 2>/dev/null'; done`,
			`^(/dev/shm/a/b \(deleted\)\n){2}$`)
	}
}

// A process keeps its working directory and its files. An open directory prevents the migration.
func shmTreeMigration(c *harness.Cluster) {
	c.Expect(nil, harness.DialogPrelude+`mkdir /dev/shm/app; run `+lockShm+`
ask 'os.chdir("/dev/shm/app"), (d := os.open(".", 0)), (f := os.open("f", os.O_CREAT | os.O_RDWR))'
migrate 2 $P 2>&1; ask 'os.close(d)'; migrate 2 $P; migrate 3 $P; ask 'os.write(f, os.getcwd().encode()), os.rename("f", "g")'; end
cat /dev/shm/app/g`, "^ok\n.*cannot migrate.*\nok\n(.* has moved.*\n){2}ok\nstatus 0\n/dev/shm/app$")
}

// A node that was declared dead does not find its files under names that others have reused.
func shmNamesOfDeadNode(c *harness.Cluster) {
	c.StartJob(3, "reader", `cd /dev/shm; echo old | tee reused >kept; mkdir app; exec 3>app/lock; mkfifo /run/cut
cat kept /run/cut; cat reused 2>&1 || flock 3 2>&1 || cat kept`)
	c.WaitOutput(3, "cat /run/reader", "old")
	testkit.Must(c.T, errors.Join(c.Cut(c.Context(), 3, 1, false), c.Cut(c.Context(), 3, 2, false)))
	c.WaitState(1, 3, api.Down)
	c.Script(1, "echo new >/dev/shm/reused; mkdir /dev/shm/app")
	c.Must(3, "sh", "-c", `: >/run/cut
until grep -qs -e status -e request_wait_answer /run/reader /proc/$(pgrep -xf 'cat reused')/wchan; do :; done`)
	testkit.Must(c.T, c.Heal(c.Context(), 0, 0))
	c.ExpectEqual("the reader", c.WaitJob(3, "reader"),
		"old\ncat: reused: Name not unique on network\nflock: 3: No locks available\nold")
	c.WaitServing(harness.FirstNodes(3))
}

// Node 3 renames a file of node 2 over one of node 1, where a lease delays the removal. The new file stays hidden until
// the old one is gone, which needs neither the caller nor the daemons that began the rename.
func shmInterruptedRename(c *harness.Cluster) {
	c.Script(1, "echo old >/dev/shm/f; onnode 2 sh -c 'echo new >/dev/shm/next'; mkfifo /run/release")
	c.StartJob(1, "lease", `localview /usr/bin/python3 -Suc 'import fcntl, os, signal
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGIO])
fcntl.fcntl(os.open("/dev/shm/f", os.O_RDONLY), fcntl.F_SETLEASE, fcntl.F_RDLCK); print("holds")
signal.sigwait([signal.SIGIO]); print("delays"); open("/run/release")'`)
	c.WaitOutput(1, "cat /run/lease", "holds")
	c.StartJob(3, "rename", "mv /dev/shm/next /dev/shm/f")
	c.WaitOutput(1, "cat /run/lease", "delays")
	c.StartJob(2, "reader", "cat /dev/shm/f")
	testkit.Must(c.T, c.Crash(c.Context(), 3))
	c.WaitState(1, 3, api.Down)
	c.ExpectEqual("read while the old file exists", c.Must(2, "cat", "/run/reader"), "")
	c.StopDaemon(2, "iod")
	c.KillDaemon(1, "iod")
	c.KillDaemon(2, "iod")
	c.Must(1, "sh", "-c", ": >/run/release")
	c.ExpectEqual("the reader", c.WaitJob(2, "reader"), "new")
	c.Expect(nil, "cat /dev/shm/f; localview ls /dev/shm", "^new\n$")
}
