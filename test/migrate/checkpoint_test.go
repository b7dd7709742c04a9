package migrate_test

import (
	"fmt"
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// savedTree is a job whose members share a pipe with unread data, memory, a file offset and a locked file. It has a
// thread, a zombie, a stopped child and a session of its own. Each line of input makes a round through all of that.
const savedTree = `import fcntl, mmap, os, signal, sys, threading
memory, (r, w), (back, done) = mmap.mmap(-1, 1), os.pipe(), os.pipe()
log, lock = os.open("log", os.O_WRONLY | os.O_CREAT | os.O_TRUNC), os.open("lock", os.O_RDWR | os.O_CREAT)
def child(f):
    if pid := os.fork(): return pid
    f(); os._exit(7)
def work():
    os.setsid(); os.close(w); fcntl.flock(lock, fcntl.LOCK_EX); os.write(done, b".")
    while os.read(r, 1):
        memory[0] += 1; os.write(log, b"c"); os.write(done, b".")
worker, zombie = child(work), child(int)
stopped = child(lambda: (os.close(w), os.kill(os.getpid(), signal.SIGSTOP)))
os.waitid(os.P_PID, zombie, os.WEXITED | os.WNOWAIT); os.waitid(os.P_PID, stopped, os.WSTOPPED | os.WNOWAIT)
threading.Thread(target=signal.pause, daemon=True).start()
def ids(): return (os.getpid(), os.getsid(worker), os.getuid(), sorted(os.listdir("/proc/self/task")),
    [fcntl.fcntl(fd, fcntl.F_GETFL) for fd in (r, w, log)])
os.read(back, 1); first = ids(); os.write(w, b".")
for line in sys.stdin:
    os.read(back, 1); os.write(log, b"p"); print(memory[0], ids() == first, flush=True)
    os.write(w, b".")
    while memory[0] * 2 - 1 != os.lseek(log, 0, os.SEEK_CUR): pass
os.close(w); os.kill(stopped, signal.SIGCONT)
print([os.waitpid(pid, 0)[1] >> 8 for pid in (worker, zombie, stopped)], open("log").read()); sys.exit(42)
`

// stoppedChild matches the warnings of restarts of savedTree.
const stoppedChild = `^(restart: warning: .* stopped .*kill -CONT \d+. to .*\n)+$`

// checkpointPrelude starts savedTree in a new shared directory. $U runs a command as the job's owner.
const checkpointPrelude = harness.DialogPrelude + `cd $(mktemp -dp /srv); chmod 777 .
U="setpriv --reuid=65534 --regid=65534 --groups=7"
start() { run $U /usr/bin/python3 /srv/tree.py; pid=$P; ask; }
save() { "$@" ssi checkpoint -k $pid img || exit; wait $P 2>/dev/null; }
`

// TestCheckpointJobs: a job's owner and root save it and restart it on any node, and the image gives no other rights.
func TestCheckpointJobs(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3)
	c.Script(1, "cat >/srv/tree.py <<'END'\n"+savedTree+"END")
	c.WaitOutput(2, "ls /srv", "tree.py")
	c.WaitOutput(3, "ls /srv", "tree.py")
	c.ExpectStatus(nil, checkpointPrelude+`start; $U ssi checkpoint $pid img; ask
save $U; run $U ssi restart img; ask; flock -n lock true || echo locked
save; chown 65534 img; run $U onnode 2 ssi restart img; ask; where_pid $pid; kill -0 $pid
save $U onnode 2; run onnode 3 ssi restart img; ask; where_pid $pid
for n in 1 2 3; do onnode $n ssi restart img 2>&1 | grep -c 'PID .* is in use'; done
save onnode 3; run ssi restart img; ask; end`, 0,
		`^1 True\n2 True\n3 True\nlocked\n4 True\n2\n5 True\n3\n1\n1\n1\n6 True\n\[7, 7, 7\] (cp){6}c\nstatus 42\n$`,
		stoppedChild)
	// The image of a single process, as the last release writes it.
	c.Expect(nil, checkpointPrelude+`run cat; pid=$P; ask a; save; head -n 1 img
run onnode 2 ssi restart img; ask b; where_pid $pid; end`, "^a\nssi process image\nb\n2\nstatus 0\n$")
	// A child's lock through a shared descriptor, on a file that another node has only by name.
	c.Expect(nil, checkpointPrelude+`run /usr/bin/python3 -uc 'import fcntl, os
f = open("/run/local", "w")
if os.fork(): os.wait()
else: fcntl.lockf(f, fcntl.LOCK_EX); print(input()); print(input()); os.read(0, 1)'; pid=$P; ask a; save
onnode 2 sh -c ': >/run/local; ssi restart img 2>&1'
run ssi restart img; ask b; grep -c "POSIX.* $(pgrep -P $pid) " /proc/locks; end`,
		"^a\nrestart: .*/run/local: the path refers to a different file here\nb\n1\nstatus 0\n$")
	// Output that was truncated since would become zeros.
	c.Expect(nil, checkpointPrelude+`run sh -c 'exec 5>out; echo first >&5; read x; echo ready; read x; echo second >&5'
pid=$P; ask; save; : >out; ssi restart img 2>&1; echo first >out; echo | ssi restart img; cat out`,
		"^ready\nrestart: .*/out has shrunk from 6 to 0 bytes.*\nfirst\nsecond\n$")
	// Output that is appended again, by a job and by a single process.
	for _, program := range []string{"sh -c 'exec 5>>log; cat; :'", "sh -c 'exec 5>>log; exec cat'"} {
		c.Expect(nil, checkpointPrelude+"run "+program+`; pid=$P; ask a; save
ssi restart img </dev/null 2>&1; echo more >>log; ssi restart img </dev/null 2>&1`,
			"^a\nrestart: warning: .*/log has grown from 0 to 5 bytes since the checkpoint; .*\n$")
	}
	refusedRestarts(c)
	refusedCheckpoints(c)
	restartOnTerminal(c)
}

// TestCheckpointCanBeRepeated: a checkpoint is over when its command exits, even if it has failed.
func TestCheckpointCanBeRepeated(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 1)
	c.Expect(nil, harness.DialogPrelude+`cd $(mktemp -d); mkdir full; mount -t tmpfs -o size=4k full full
run /usr/bin/python3 -Suc 'import sys, threading, signal
for _ in range(20): threading.Thread(target=signal.pause, daemon=True).start()
for line in sys.stdin: print(line, end="")'; ask a
for i in 1 2; do for to in none/img full/img img; do ssi checkpoint -j $P $to 2>&1; done; done; ask b; end`,
		`^a\n(.*none/img: no such file or directory\n.*full/img: no space left on device\n){2}b\nstatus 0\n$`)
}

// TestCheckpointOfLostNode: a job is restarted while its home node is down, and then migrates.
func TestCheckpointOfLostNode(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3)
	c.WaitOutput(2, "findmnt -no FSTYPE /", api.KindCFS)
	c.WaitOutput(3, "findmnt -no FSTYPE /", api.KindCFS)
	c.Script(3, `cd /srv; setsid -f sh -c 'echo $$ >pid; sleep 9871 | sleep 9872' </dev/null >/dev/null 2>&1`)
	c.WaitProcesses(3, "sleep 9871", 1)
	c.WaitProcesses(3, "sleep 9872", 1)
	c.Script(3, "ssi checkpoint $(cat /srv/pid) /srv/img")
	testkit.Must(c.T, c.Crash(c.Context(), 3))
	c.WaitMatch(1, "clusternode_getstate 3", "DOWN")
	c.Expect(nil, `pid=$(cat /srv/pid); ssi restart /srv/img 2>/tmp/why &
until migrate -j 2 $pid >/dev/null 2>&1; do kill -0 $! || exit; done; wait $!; echo $?; cat /tmp/why
where_pid $pid; ssi restart /srv/img 2>&1; true`,
		`^125\nrestart: cannot wait .* has migrated .*\n2\nrestart: .*node 2: PID \d+ is in use.*\n$`)
}

// TestCheckpointWithSemaphore: a process is saved only while it has no SEM_UNDO adjustment, on whichever node.
func TestCheckpointWithSemaphore(t *testing.T) {
	t.Parallel()
	const dialog = `cd /srv; set=$(onnode %d ipcmk -S 1 | grep -o '[0-9]*$')
run /usr/bin/python3 -Suc 'import ctypes, struct, sys
for line in sys.stdin: print(ctypes.CDLL(None).semop(int(sys.argv[1]), struct.pack("Hhh", 0, int(line), 0x1000), 1))' $set
ask 1; %s; for how in "" --job; do $on ssi checkpoint $how $P img 2>&1; done
ask -1; $on ssi checkpoint $P img && $on ssi checkpoint --job $P job && rm img job; end`
	c := harness.StartCFS(t, 2)
	c.WaitOutput(2, "findmnt -no FSTYPE /", api.KindCFS)
	for _, tc := range []struct {
		node int
		move string
	}{{1, "on="}, {2, "on="}, {1, "migrate 2 $P >/dev/null; on='onnode 2'"}} {
		c.Expect(nil, harness.DialogPrelude+fmt.Sprintf(dialog, tc.node, tc.move),
			`^0\n(checkpoint: .*it holds semaphore 0 of set \d+ with SEM_UNDO.*\n){2}0\nstatus 0\n$`)
	}
}

// refusedRestarts: after each refusal, no process of the job is left, and the image still works.
func refusedRestarts(c *harness.Cluster) {
	script, want := checkpointPrelude+`start; save $U; chmod 644 img
try() { "$@" 2>&1 </dev/null; echo $?; }
`, "^1 True\n"
	for _, refusal := range [][2]string{
		{"try setpriv --reuid=1 --regid=65534 --groups=7 ssi restart img", "it belongs to user 65534"},
		{"try setpriv --reuid=65534 --regid=65534 --clear-groups ssi restart img", "it has group 7"},
		{"try $U --no-new-privs ssi restart img", "no_new_privs"},
		{"try $U --bounding-set=-chown ssi restart img", "bounding set"},
		{"try prlimit --nofile=99 $U ssi restart img", "hard limit NOFILE"},
		{"try prlimit --nice=0 nice $U ssi restart img", "nice value 0"},
		{"try unshare -m $U ssi restart img", "private mount namespace"},
		{"chmod 700 .; cp img ../copy; try $U ssi restart /srv/copy; chmod 777 .", "user 65534 cannot open /srv/.*/log"},
		{"chmod 700 .; try ssi restart img; chmod 777 .", "user 65534 cannot open /srv/.*/log"},
		{"chmod 400 log; try $U ssi restart img; chmod 755 log", "the path refers to a different file"},
		{"head -c -9 img >bad; try $U ssi restart bad", "unexpected end of data"},
		{"cp img bad; printf damage | dd of=bad bs=1 seek=$(($(wc -c <img) - 99)) conv=notrunc status=none; " +
			"try $U onnode 2 ssi restart bad", "damaged"},
		{"sleep 600 3>&- 4<&- & asleep $!; ssi checkpoint -k $! bad; chmod 644 bad; try $U ssi restart bad", "only root may"},
	} {
		script, want = script+refusal[0]+"\n", want+"restart: .*"+refusal[1]+".*\n126\n"
	}
	c.ExpectStatus(nil, script+"run $U ssi restart img; ask; end", 0, want+`2 True\n\[7, 7, 7\] cpcpc\nstatus 42\n$`,
		stoppedChild)
}

// refusedCheckpoints: a job that cannot be saved continues, and no file is written.
func refusedCheckpoints(c *harness.Cluster) {
	const job = `run %s /usr/bin/python3 -Suc 'import ctypes, fcntl, os, time, _socket as socket
f = open("file", "w"); r, w = os.pipe()
if not os.fork(): CHILD; os.write(w, b"."); os.close(w); os.read(os.pipe()[0], 1)
os.read(r, 1); print(input()); print(input())'; ask a; $U ssi checkpoint -k $P img 2>&1; pkill -P $P; ask b; end; ls`
	for _, refusal := range [][3]string{
		{"", "pass", "only its owner and root"},
		{"$U", "ctypes.CDLL(None).prctl(4, 0)", `process \d+: only its owner and root`},
		{"$U", `os.chmod("file", 0o400)`, "user 65534 cannot open /srv/.*/file"},
		{"$U", "s = socket.socket()", "a network socket cannot be saved"},
		{"$U", "fcntl.lockf(f, fcntl.LOCK_EX)", "another one has locked the file"},
	} {
		c.Expect(nil, checkpointPrelude+strings.NewReplacer("%s", refusal[0], "CHILD", refusal[1]).Replace(job),
			"^a\ncheckpoint: .*"+refusal[2]+".*\nb\nstatus 0\nfile\n$")
	}
	c.Expect(nil, "ssi checkpoint $$ /tmp/img 2>&1; echo $?", "it is the command that saves the job.*\n1\n$")
}

// restartOnTerminal: a restarted job behaves like a job of the shell that has restarted it.
func restartOnTerminal(c *harness.Cluster) {
	s := c.OpenTerminal(1)
	s.Type("sh -c 'sed -u s/^/got-/ | cat'\n")
	s.Type("one\n")
	s.Expect("got-one")
	c.Script(1, "ssi checkpoint -k $(pgrep -f '^sh -c sed') /srv/img")
	s.Expect(`READY> $`)
	s.Type("ssi restart /srv/img\n")
	s.Type("two\n")
	s.Expect("got-two")
	s.Type("\x1a")
	s.Expect(`Stopped`)
	s.Expect(`READY> $`)
	c.WaitStopped(1, "sed -u s/./got-/", true)
	s.Type("fg\n")
	c.WaitStopped(1, "sed -u s/./got-/", false)
	s.Type("\x03")
	s.Expect(`READY> $`)
	c.ExpectEqual("the status after ^C", s.Command("echo $?"), "130\n")
}

// TestRestartOfStoppedJob: the command says why it waits, and how to continue the job.
func TestRestartOfStoppedJob(t *testing.T) {
	t.Parallel()
	harness.Start(t, 1).Expect(nil, harness.DialogPrelude+`cd $(mktemp -d); run cat; pid=$P; ask a
kill -STOP $pid; until grep -q '^State:.T' /proc/$pid/status; do sleep 0.01; done
ssi checkpoint -jk $pid img; wait $pid 2>/dev/null
run sh -c 'exec ssi restart img 2>&1'; timeout 20 head -n 1 <&4 | sed "s/$pid/PID/"; kill -CONT $pid; ask b; end`,
		"^a\nrestart: warning: .* stopped .*`kill -CONT PID`.*\nb\nstatus 0\n$")
}

// TestSimultaneousRestarts: exactly one succeeds, whether or not the job's home node is among them.
func TestSimultaneousRestarts(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3)
	c.WaitOutput(2, "findmnt -no FSTYPE /", api.KindCFS)
	c.WaitOutput(3, "findmnt -no FSTYPE /", api.KindCFS)
	// The commands get the image through pipes, so that they all begin at once.
	c.Expect(nil, harness.DialogPrelude+`cd /srv; run /usr/bin/python3 -Suc 'import os, time
print(input())
while not os.path.exists("go"): time.sleep(0.01)'; ask a; ssi checkpoint -jk $P img; wait $P 2>/dev/null
for nodes in "2 3" "1 2" "1 3" "1 2 3"; do
	: >log; all=; pipes=; mkfifo $D/1 $D/2 $D/3
	for n in $nodes; do
		onnode $n sh -c 'echo ready; ssi restart /dev/fd/5 5<&0 </dev/null; echo status $?' <$D/$n >>log 2>&1 &
		all="$all $!"; pipes="$pipes $D/$n"
	done
	count=$(echo $nodes | wc -w); await() { until [ $(grep -c $1 log) -ge $2 ]; do sleep 0.01; done; }
	{ await ready $count; cat img; } | tee -p $pipes >/dev/null
	await status $((count - 1)); : >go; wait $all
	echo $(grep -c 'is in use' log) $(grep -c 'status 0' log); rm go $D/[123]
done`, "^a\n1 1\n1 1\n1 1\n2 1\n$")
}
