package migrate_test

import (
	"fmt"
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// shmPrelude starts a job on node 2 whose two processes count in /dev/shm/counter until the file "go" exists. Each
// increments its own word, and the parent also appends to /dev/shm/log.
const shmPrelude = `set -e; mkdir -p -m 777 /srv/s; cd /srv/s; rm -f * /dev/shm/*
cat >count.py <<'END'
import mmap, os, time
fd = os.open("/dev/shm/counter", os.O_RDWR | os.O_CREAT, 0o640)
os.ftruncate(fd, 1 << 20)
os.setxattr(fd, "user.kept", b"yes")
words = memoryview(mmap.mmap(fd, 1 << 20)).cast("q")
log = os.open("/dev/shm/log", os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
child, n = os.fork(), 0
if child:
    print(os.getpid(), file=open("pid", "w"), flush=True)
while not os.path.exists("go"):
    n += 1
    words[not child] += 1
    child and os.write(log, b"x")
    time.sleep(0.005)
if not child:
    os._exit(words[1] != n)
status = os.wait()[1]
again = memoryview(mmap.mmap(os.open("/dev/shm/counter", os.O_RDWR), 0)).cast("q")
words[9] = 7
print("child", status, "counts", words[0] == n == os.path.getsize("/dev/shm/log"), "named", again[9] == 7,
      os.getxattr("/dev/shm/counter", "user.kept"), os.listxattr("/dev/shm/counter"))
END
onnode 2 setpriv --reuid=65534 --regid=65534 --clear-groups sh -c 'setsid -f python3 count.py </dev/null >out 2>&1'
until test -s pid; do sleep 0.05; done
quietly() { "$@" >said 2>&1 || { cat said; finish; exit 1; }; }
finish() { echo >go; until test -s out; do sleep 0.05; done; cat out; }
`

const shmResult = `child 0 counts True named True b'yes' \['user.kept'\]` + "\n$"

// TestShmFilesMoveWithJob: named files of /dev/shm leave a drained node with the job that uses them.
func TestShmFilesMoveWithJob(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3)
	c.WaitOutput(3, "findmnt -no FSTYPE /", api.KindCFS)
	const stored = "onnode 2 localview ls /dev/shm; "
	for _, s := range []struct{ name, script, want string }{
		{"there and back", `quietly ssi drain 2; stat -c '%U %a %h' /dev/shm/counter
quietly ssi undrain 2; ` + stored + "finish", "^nobody 640 1\ncounter\nlog\n" + shmResult},
		{"a dry run", "quietly ssi drain -n 2; " + stored + "finish", "^counter\nlog\n" + shmResult},
		{"another user of a mapped file", `exec 3</dev/shm/counter; ! migrate -j 3 $(cat pid) 2>said
grep -o 'another node uses it' said; exec 3<&-; finish`, "^another node uses it\n" + shmResult},
		{"the name never disappears", `onnode 3 python3 -c 'import os, time
while not os.path.exists("go"):
    os.stat("/dev/shm/counter")
    assert os.listdir("/dev/shm").count("counter") == 1' &
for n in 3 1 2 3 2 1 3; do quietly migrate -j $n $(cat pid); done; finish; wait $!`, "^" + shmResult},
		{"no write of another process is lost", `(for i in $(seq 20); do onnode $((i % 3 + 1)) sh -c \
	"printf 1 | dd of=/dev/shm/counter bs=1 seek=$((4096 + i)) conv=notrunc status=none"; sleep 0.$((i % 4)); done; echo >wrote) &
until test -e wrote; do for n in 3 1 2; do migrate -j $n $(cat pid) >said 2>&1 || grep -q /dev/shm said; done; done
wait $!; tail -c +4097 /dev/shm/counter | tr -cd 1 | wc -c; finish`, "^20\n" + shmResult},
	} {
		c.Subtest(s.name, func(c *harness.Cluster) {
			c.Expect(nil, shmPrelude+s.script, s.want)
			c.Script(1, "ssi undrain 2")
		})
	}
}

// installKiller creates killer.py ROLE ATTRIBUTE SIGNAL, which signals a daemon as soon as this node's
// /dev/shm/counter has an extended attribute.
const installKiller = `cat >/srv/killer.py <<'END'
import os, subprocess, sys
found = subprocess.check_output(["pgrep", "-P", "1", "-xf", "ssi " + sys.argv[1]]).split()
daemon = next(pid for pid in map(int, found) if open(f"/proc/{pid}/comm").read() != "ssi-stream\n")
def due():
    try:
        return sys.argv[2] in os.listxattr("/dev/shm/counter")
    except FileNotFoundError:
        return sys.argv[2] == "trusted.ssi.sealed"
print("ready", file=open("/srv/s/killer", "w"), flush=True)
while not due():
    pass
os.kill(daemon, int(sys.argv[3]))
print(daemon, file=open("/srv/s/killed", "w"), flush=True)
END`

// TestShmFilesMoveDespiteCrashes kills a daemon of the source when the files are sealed, or one of the target when a
// copy has got its name. The job and the names must stay together.
func TestShmFilesMoveDespiteCrashes(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3)
	c.WaitOutput(3, "findmnt -no FSTYPE /", api.KindCFS)
	c.Script(1, installKiller)
	for _, s := range []struct{ node, role, attribute string }{
		{"2", "iod", "sealed"}, {"2", "rexecd", "sealed"}, {"3", "iod", "copy"}, {"3", "rexecd", "copy"},
	} {
		c.Subtest(s.role+" on node "+s.node, func(c *harness.Cluster) {
			c.Expect(nil, shmPrelude+fmt.Sprintf(`onnode %s sh -c 'stat /dev/shm/counter >/dev/null
localview setsid -f python3 /srv/killer.py %s trusted.ssi.%s 9 </dev/null >/dev/null 2>&1'
until test -s killer; do sleep 0.05; done
until test -s killed; do migrate -j 3 $(cat pid) >said 2>&1 || true; done # the crash can abort the migration
head -c 1 /dev/shm/log; finish; for n in 2 3; do onnode $n localview ls /dev/shm; done >names; wc -l <names`,
				s.node, s.role, s.attribute), "^x"+strings.TrimSuffix(shmResult, "$")+"2\n$")
		})
	}
}

// TestDrainIdleShmFiles: files that nobody has open leave too. What cannot is named.
func TestDrainIdleShmFiles(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3)
	c.WaitOutput(2, "findmnt -no FSTYPE /", api.KindCFS)
	c.Script(2, `cd /dev/shm; seq 500000 >data; chown nobody: data; chmod 4710 data; touch -d 2001-02-03 data
truncate -s 5G sparse; echo end >>sparse; : >'two words'; mkdir dir; echo lost >dir/file`)
	const describe = "cd /dev/shm; stat -c '%n %s %b %U %a %Y' data sparse two*; cksum data; tail -c 4 sparse"
	before := c.Script(2, describe)
	const obstacle = `^Node 2 has file "/dev/shm/dir", which cannot move: .*regular.*\n`
	c.Expect(nil, "! ssi drain -n 2 2>/dev/null", obstacle+"$")
	c.Expect(nil, "! ssi drain 2 2>/dev/null", obstacle+"Node 2 takes no work until .*\n$")
	c.Expect(nil, "rm -r /dev/shm/dir; ssi drain 2", "^Node 2 is drained.\n$")
	testkit.Must(t, c.Crash(c.Context(), 2))
	c.ExpectEqual("the files", c.Script(3, describe), before)
}

// TestDrainDuringArrival: a node does not count as drained while a job is about to be committed to it.
func TestDrainDuringArrival(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3)
	c.WaitOutput(3, "findmnt -no FSTYPE /", api.KindCFS)
	c.Script(1, installKiller)
	c.Expect(nil, shmPrelude+`onnode 2 localview sh -c \
	'setsid -f python3 /srv/killer.py rexecd trusted.ssi.sealed 19 </dev/null >/dev/null 2>&1'
until test -s killer; do sleep 0.05; done
(until test -s killed; do migrate -j 3 $(cat pid) >said 2>&1 || true; done) &
until test -s killed; do sleep 0.05; done
ssi drain 3 >drain 2>&1 && drained=yes; kill -CONT $(cat killed) 2>said || true; wait
if [ "$drained" ] && [ $(where_pid $(cat pid)) = 3 ]; then cat drain; fi; finish`, "^"+shmResult)
}
