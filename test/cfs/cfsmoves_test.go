package cfs_test

import (
	"slices"
	"testing"
	"time"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// evaluator has a script run a program that executes $1, and then prints the value of each line.
const evaluator = harness.DialogPrelude + `evaluate() { run /usr/bin/python3 -Suc 'import ctypes, fcntl, mmap, os, struct, sys
c = ctypes.CDLL(None); c.mmap.restype = ctypes.c_void_p
exec(sys.argv[1])
for line in sys.stdin: print(eval(line))' "$1"; }
`

// TestCFSMovedLocks: a process migrates with its locks, or stays and keeps them. A checkpoint includes them. The local
// kernel knows none of these locks.
func TestCFSMovedLocks(t *testing.T) {
	c := harness.StartCFS(t, 3)
	const script = evaluator + `head -c 128K /dev/zero >/srv/f; open='f = os.open("/srv/f", os.O_RDWR); '
locks() { ssi cfs who /srv/f | grep -o '\(read\|write\) [^ ]* by PID' | sort; }
`
	const ofd = `fcntl.fcntl(f, fcntl.F_OFD_SETLK, struct.pack("qqqq", fcntl.F_WRLCK, 5, 3, 0))`
	const mapped = `; c.mmap(0, 4096, 3, mmap.MAP_SHARED, f, 0)`
	// The waiter would acquire the lock if it were free for even a moment.
	for takes, waits := range map[string]string{
		`os.lockf(f, os.F_LOCK, 0)`:                                     "lockf",
		`os.lockf(f, os.F_LOCK, 9)` + mapped:                            "lockf",
		`f = os.open("/srv/f", 0); fcntl.lockf(f, fcntl.LOCK_SH, 2, 7)`: "lockf",
		ofd:                             "lockf",
		`fcntl.flock(f, fcntl.LOCK_SH)`: "flock",
		`os.set_inheritable(f, True); os.system("flock 3")`: "flock", // by a process that has ended
	} {
		c.Expect(nil, script+`evaluate "$open"'`+takes+`'; ask 1; locks >before; `+waiter(waits)+`
for n in 2 3 1 2; do migrate $n $P >/dev/null; ask 'c.syscall(0x5501)'; locks | diff before -; ssi cfs who /srv/f | awk '/PID/ { print $1 }'; done
cat got; ask 'os.close(f)'; wait $W; cat got; end`, "^1\n2\n2\n3\n3\n1\n1\n2\n2\nNone\ngot\nstatus 0\n$")
	}
	for _, takes := range []string{
		`fcntl.flock(f, fcntl.LOCK_EX)` + mapped + mapped + `; os.close(f)`,
		// The mapping has the open file through which a child has taken a lock.
		`r, w = os.pipe()` + mapped + `; parent = os.getpid()
os.fork() or (c.prctl(1, 9), ` + ofd + `, os.write(w, b"."), os.getppid() == parent and c.pause(), os._exit(0))
os.read(r, 1); os.close(f); os.close(r); os.close(w)`,
		`fcntl.flock(f, fcntl.LOCK_EX); parent = os.getpid()
os.fork() or (c.prctl(1, 9), os.getppid() == parent and c.pause(), os._exit(0))`,
	} {
		// Use a small file: a large one is mapped through the second mount, where the mapping does not keep the lock.
		c.ExpectStatus(nil, script+`: >/srv/f; evaluate "$open"'`+takes+`'; ask 1; migrate 2 $P; echo $?; ask 2; locks | wc -l; end`,
			0, "^1\n1\n2\n1\nstatus 0\n$", "^migrate: cannot migrate .*: .*a lock.*\n$")
	}
	// flock(1) and its command have one open file.
	c.Expect(nil, script+`run flock /srv/f sh -c 'while read l; do clusternode_num; done'; ask; `+waiter("flock")+`
both="$P $(pgrep -P $P)"; for n in 2 3 1; do migrate -t $n $both >/dev/null; ask; done; cat got; end; wait $W; cat got`, "^1\n2\n3\n1\nstatus 0\ngot\n$")
	// SQLite, within a transaction: it has locks on two files, and one of them mapped.
	c.Expect(nil, script+`evaluate 'import sqlite3; db = sqlite3.connect("/srv/db", isolation_level=None)
db.executescript("pragma journal_mode=wal; create table t(n); begin immediate")'; ask 1
for n in 2 3 1; do migrate $n $P >/dev/null; ask 'db.execute("insert into t values(?)", [c.syscall(0x5501)]).rowcount'
onnode $((n % 3 + 1)) sqlite3 /srv/db 'insert into t values(0)' 2>&1 | grep -o 'is locked'; done
ask 'db.commit()'; end; sqlite3 /srv/db 'pragma integrity_check; select * from t'`, "^1\n(1\nis locked\n){3}None\nstatus 0\nok\n2\n3\n1\n$")
	// Locks of other processes, and locks already released, do not prevent migration.
	c.Expect(nil, script+`exec 5</srv/f; flock 5; evaluate "os.close(5); $open"'os.lockf(f, os.F_LOCK, 0); os.lockf(f, os.F_ULOCK, 0)'
ask 1; migrate 2 $P >/dev/null; ask 'c.syscall(0x5501)'; end`, "^1\n2\nstatus 0\n$")
	// Closing another descriptor of the file releases only the POSIX lock.
	c.Expect(nil, script+`evaluate "$open"'os.lockf(f, os.F_LOCK, 2); fcntl.flock(f, fcntl.LOCK_SH); `+ofd+`'
ask 1; locks >before; wc -l <before; ssi checkpoint -k $P img; wait 2>/dev/null; until [ -z "$(locks)" ]; do sleep 0.01; done
run ssi restart img; ask 2; locks | diff before -; ask 'open("/srv/f").close()'; locks | wc -l; end`,
		"^1\n3\n2\nNone\n2\nstatus 0\n$")

	c.StartJob(1, "holder", "exec 3</srv/f; flock 3; echo $$ >/run/pid; exec sleep 1000")
	c.WaitOutput(1, "cat /proc/$(cat /run/pid)/comm", "sleep")
	c.KillDaemon(1, "cfs") // the restarted daemon still knows the lock
	c.Script(1, "migrate 2 $(cat /run/pid)")
	c.KillDaemon(1, "cfs")
	c.KillDaemon(2, "cfs")
	c.ExpectStatus(nil, "flock -n /srv/f true", 1, "^$", "^$")
}

// waiter has process $W of node 3 wait for the lock of all of /srv/f, and then write to the file got.
func waiter(call string) string {
	return `: >got; onnode -n 3 python3 -Sc 'import fcntl; f = open("/srv/f", "r+"); fcntl.` + call + `(f, fcntl.LOCK_EX); print("got")' >got 3>&- 4<&- &
W=$!; until grep -qs request_wait /proc/$W/wchan && ls -l /proc/$W/fd 2>&1 | grep -q /srv/f; do sleep 0.01; done`
}

// TestCFSMovedLockLoad: two processes count under a lock while one of them migrates from node to node at arbitrary
// moments.
func TestCFSMovedLockLoad(t *testing.T) {
	c := harness.StartCFS(t, 3)
	c.Expect(nil, evaluator+`: >/srv/f; count='import threading, time
f, n, on = os.open("/srv/f", os.O_RDWR), 0, True
def count():
    global n
    while on:
        lock(f, fcntl.LOCK_EX); was = int(os.pread(f, 9, 0) or 0); time.sleep(0.004)
        os.pwrite(f, b"%9d" % (was + 1), 0); n += 1; lock(f, fcntl.LOCK_UN)
t = threading.Thread(target=count); t.start()
def stop():
    global on
    on = False; t.join(); return n'
for call in lockf flock; do : >/srv/f; rm $D/in $D/out; mkfifo $D/in $D/out
evaluate "lock = fcntl.$call; $count"; exec 5>&3 6<&4; rm $D/in $D/out; mkfifo $D/in $D/out
evaluate "os.closerange(5, 7); lock = fcntl.$call; $count"; ask 1
for i in $(seq 30); do migrate $((i % 3 + 1)) $P >/dev/null; done
sum=$(($(ask 'stop()' 3>&5 4<&6) + $(ask 'stop()'))); end; exec 5>&-; wait; echo $((sum - $(cat /srv/f))); done`,
		"^(1\nstatus 0\n0\n){2}$")
}

// TestCFSMovedLockFaults: if a migration fails while both nodes hold the lock, the process keeps the lock until it
// exits.
func TestCFSMovedLockFaults(t *testing.T) {
	c := harness.StartCFS(t, 4)
	c.Script(1, ": >/srv/f")
	const holders = "echo nodes $(ssi cfs who /srv/f | awk '/PID/ { print $1 }')."
	begin := func(to id.Node) (pid string) {
		// The lock is reserved before the memory is sent, which takes many round trips. The fault comes meanwhile.
		c.StartJob(2, "holder", `exec 3</srv/f; flock 3; echo $$ >/run/pid
exec /usr/bin/python3 -Sc 'import signal; memory = b"x" * (32 << 20); print("holds", flush=True); signal.pause()'`)
		c.WaitOutput(2, "cat /run/holder", "holds")
		c.StartJob(1, "waiter", "flock /srv/f true")
		testkit.Must(t, c.Delay(c.Context(), 2, to, 300*time.Millisecond))
		c.StartJob(2, "move", "migrate --memory full "+to.String()+" $(cat /run/pid)")
		c.Script(1, "until "+holders+" | grep -q '2 "+to.String()+"'; do :; done")
		return c.Script(2, "cat /run/pid")
	}
	for _, fault := range []func(){
		func() { c.KillDaemon(3, "rexecd") },
		func() { testkit.Must(t, c.Crash(c.Context(), 3)) },
	} {
		pid := begin(3)
		fault()
		c.WaitOutput(2, "cat /run/move", "status 1")
		testkit.Must(t, c.Heal(c.Context(), 0, 0))
		c.WaitOutput(1, holders, "nodes 2.")
		if said := c.Must(1, "cat", "/run/waiter"); said != "" {
			t.Fatalf("another process has got the lock: %s", said)
		}
		c.Script(2, "kill "+pid)
		c.WaitOutput(2, "cat /run/holder", "status") // the next holder uses the same file
		c.WaitJob(1, "waiter")
	}
	testkit.Must(t, c.StartNode(c.Context(), 3))
	c.WaitSettled(4)
	begin(4)
	testkit.Must(t, c.Crash(c.Context(), 2))
	c.WaitJob(1, "waiter")
}

// TestCFSMovedFiles: open files in the root keep their identity on each node, and after a restart.
func TestCFSMovedFiles(t *testing.T) {
	c := harness.StartCFS(t, 3)
	const script = evaluator + `rm -rf /srv/d; mkdir -p /srv/d/watched; cd /srv/d; seq 9 >in
evaluate 'r, w, a = os.open("in", 0), os.open("out", os.O_WRONLY | os.O_CREAT), os.open("log", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
d, gone = os.open("watched", 0), os.open("gone", os.O_RDWR | os.O_CREAT); os.unlink("gone")
i = c.inotify_init(); c.inotify_add_watch(i, b"watched", 0x100)
def step(n):
    os.write(w, n), os.write(a, n), os.write(gone, n), os.mkdir(n, dir_fd=d)
    copies = [l for l in open("/proc/self/maps") if "memfd" in l]
    names = [os.readlink("/proc/self/" + l) for l in ("fd/3", "fd/4", "fd/5", "fd/6", "cwd")]
    return int(os.read(r, 2)), os.pread(gone, 9, 0), os.read(i, 99)[16:17], len(os.listdir(d)), copies, names'
pid=$P; step() { printf - >>log; ask "step(b'$1')"; }; over() { end; cat out log; }; step a
`
	const names = ` \[\], \['/srv/d/in', '/srv/d/out', '/srv/d/log', '/srv/d/watched', '/srv/d'\]\)\n`
	const want = `^\(1, b'a', b'a', 1,` + names + `\(2, b'ab', b'b', 2,` + names +
		`\(3, b'abc', b'c', 3,` + names + `\(4, b'abcd', b'd', 4,` + names + "status 0\nabcd-a-b-c-d$"
	c.Expect(nil, script+"step b; step c; step d; over", want)
	c.Expect(nil, script+`go() { migrate $1 $P >/dev/null; step $2; }; go 2 b; go 3 c; go 1 d; over`, want)
	// Nothing may append to the log before the job has restarted, or that would cause a warning.
	c.Expect(nil, script+`for n in b c d; do
	ssi checkpoint -k $pid /srv/img; wait $P 2>/dev/null; run ssi restart /srv/img; ask 0 >/dev/null; step $n
done; over`, want)
	c.Expect(nil, evaluator+`cd /srv; run onnode 2 sh -c 'exec 5>>far; while read -r l; do echo $l >&5; readlink /proc/$$/fd/5; done'
ask a; migrate 3 $P >/dev/null; ask b; end; cat far`, "^(/srv/far\n){2}status 0\na\nb\n$")
	// Another node has renamed the open file.
	c.Expect(nil, evaluator+`cd /srv; evaluate 'f = os.open("old", os.O_WRONLY | os.O_CREAT)'; ask 'os.write(f, b"a")'
onnode 3 sh -c 'mv old new; echo x >old'; migrate 2 $P >/dev/null; ask 'os.write(f, b"b")'; end; cat old new`, "^1\n1\nstatus 0\nx\nab$")
	c.Install("nouns.c")
	c.Expect(nil, harness.DialogPrelude+"run /srv/nouns /srv; ask; for n in 2 3 2; do migrate $n $P >/dev/null; ask; done; end", "^(ok\n){4}status 42\n$")
}

// TestCFSMovedWatches: a migrating process gets the event of each change once, whenever and wherever it is made.
func TestCFSMovedWatches(t *testing.T) {
	c := harness.StartCFS(t, 3)
	c.Expect(nil, evaluator+`mkdir /srv/w; evaluate 'import threading
i, log, seen = c.inotify_init(), os.open("/srv/w/log", os.O_WRONLY | os.O_CREAT), []
c.inotify_add_watch(i, b"/srv/w", 0x100)
def watch():
    while "end" not in seen: seen.extend(name.rstrip(b"\0").decode() for (name,) in struct.iter_unpack("16x16s", os.read(i, 4096)))
t = threading.Thread(target=watch); t.start()
def wrong():
    t.join(); return [name for name in os.listdir("/srv/w") if name != "log" and seen.count(name) != 1]'; ask 1
for n in 1 2 3; do
	onnode -n $n sh -c 'i=0; until [ -e /srv/stop ]; do mkdir /srv/w/$0-$((i += 1)); sleep 0.3; done' $n 3>&- 4<&- & makers="$makers $!"
done
moved=0; while [ $moved -lt 45 ]; do
	mkdir /srv/w/before$((tries += 1))
	if why=$(migrate $(((moved + 1) % 3 + 1)) $P 2>&1); then moved=$((moved + 1)); else echo "$why" | grep -v 'unread events'; fi
done
: >/srv/stop; wait $makers; mkdir /srv/w/end; ask 'wrong()'; end`, `^1\n\[\]\nstatus 0\n$`)
	// The watch of an unlinked file ends with the last close: IN_MODIFY, IN_DELETE_SELF and IN_IGNORED.
	c.Expect(nil, evaluator+`cd /srv; evaluate 'i, f = c.inotify_init(), os.open("gone", os.O_RDWR | os.O_CREAT)
c.inotify_add_watch(i, b"gone", 0x402); os.unlink("gone")
def event(): return hex(struct.unpack("4xI8x", os.read(i, 16))[0])'; ask 1
for n in 2 3 1 2; do migrate $n $P >/dev/null; ask 'os.write(f, b"a"), event()'; done
ask 'os.close(f), event(), event()'; end`, `^1\n(\(1, '0x2'\)\n){4}\(None, '0x400', '0x8000'\)\nstatus 0\n$`)
}

// TestCFSMovedMapping: two processes count in one page of a file while one of them migrates from node to node.
func TestCFSMovedMapping(t *testing.T) {
	c := harness.StartCFS(t, 3)
	device := harness.LoopDevice(t, harness.EmptyDisk(t).Path)
	const counting = `
count='import threading, time
words, n, on = memoryview(mmap.mmap(os.open("/srv/page", os.O_RDWR), 0)).cast("q"), 0, True
def count():
    global n
    while on: words[me] += 1; n += 1; time.sleep(0.002)
t = threading.Thread(target=count); t.start()
def sees():
    was = words[1 - me]
    while words[1 - me] < was + 5: time.sleep(0.01)
    return c.syscall(0x5501)
def stop():
    global on
    on = False; t.join(); return n'
evaluate "me = 0; $count"; exec 5>&3 6<&4; rm $D/in $D/out; mkfifo $D/in $D/out; evaluate "os.closerange(5, 7); me = 1; $count"
other() { ask "$@" 3>&5 4<&6; }; ask 'sees()'
for n in 2 3 1 2; do migrate $n $P >/dev/null; ask 'sees()'; other 'sees()'; done
counts="$(other 'stop()') $(ask 'stop()')"; end; exec 5>&-; wait
has=$(echo $(onnode 3 od -An -td8 -N16 /srv/page)); [ "$has" = "$counts" ] || echo "$has, not $counts"`
	for _, size := range []string{"4K", "128K"} { // the larger one is mapped in the second mount
		c.Expect(nil, evaluator+"head -c "+size+" /dev/zero >/srv/page"+counting, "^1\n2\n1\n3\n1\n1\n1\n2\n1\nstatus 0\n$")
	}
	// A file that node 2 maps directly from its disk.
	c.AttachDisk(device, 2)
	c.MountShared("noatime")
	c.Expect(nil, evaluator+`yes | head -c 2M >/srv/d/f; chmod a-w /srv/d/f; sync /srv/d/f
evaluate 'm = mmap.mmap(os.open("/srv/d/f", 0), 0, prot=mmap.PROT_READ)'; ask 'm[0]'
for n in 2 3; do migrate $n $P >/dev/null; ask 'm[-2], "/srv/d/f" in open("/proc/self/maps").read()'
[ $n = 3 ] || ! true 2>/dev/null >>/srv/d/f || echo written; done; end`, `^121\n\(121, True\)\n\(121, True\)\nstatus 0\n$`)
	// A process with a read-only mapping sees the changed file after it migrates.
	c.Expect(nil, evaluator+`echo a >/srv/read; evaluate 'm = mmap.mmap(os.open("/srv/read", 0), 0, prot=mmap.PROT_READ)'; ask 'm[:1]'
ssi checkpoint -k $P img; wait 2>/dev/null; echo b 1<>/srv/read; run ssi restart img; ask 'm[:1]'; end`, "^b'a'\nb'b'\nstatus 0\n$")
	c.ExpectStatus(nil, evaluator+`stat -fc %T /run; echo a >/run/own; evaluate 'm = mmap.mmap(os.open("/run/own", os.O_RDWR), 0)'; ask 1; migrate 2 $P; end`,
		0, "^tmpfs\n1\nstatus 0\n$", "writable mapping of /run/own")
}

// TestCFSExecLevelling: a registered program in the root starts on another node, even if it appends to a file.
func TestCFSExecLevelling(t *testing.T) {
	testkit.Long(t, "it waits for load levelling")
	c := harness.StartCFS(t, 2)
	c.Install("job.c")
	c.Script(1, "echo /srv/job >/cluster/etc/loadlevellist")
	c.Overload(2)
	for _, script := range []string{"./job 3", "./job >out; cat out", "./job >>out; tail -1 out", "seq 4 | { ./job -; cat; }"} {
		testkit.Eventually(t, "it leaves: "+script, func() bool { return slices.Contains(c.CompareLevelled(script), "on2") || t.Failed() })
	}
	for _, script := range []string{"cd /tmp; /srv/job", "{ flock 0; ./job; } <job"} {
		if nodes := c.CompareLevelled(script); !slices.Equal(nodes, []string{"on1"}) {
			t.Errorf("%s has run %s", script, nodes)
		}
	}
	c.Expect(nil, "onnode 2 sh -c 'cd /srv; cp job new; mv new job'; "+harness.LevellingPrelude, "^$")
	c.Expect(nil, `cd /srv; bash-ll -c 'until cp job new$((++i)); [ $(./new$i) != on1 ]; do sleep 0.05; done; exit 7'; echo $?`, "^7\n$")
}
