package migrate_test

import (
	"fmt"
	"testing"

	"ssi/test/harness"
)

// hasher is a program with threads that prints a sum of all lines so far, and where it runs.
const hasher = `/usr/bin/python3 -uc '
import ctypes, hashlib, sys, concurrent.futures as f
h, pool, ballast = hashlib.md5(), f.ThreadPoolExecutor(), b"x" * int(sys.argv[1])
for line in sys.stdin:
    pool.submit(h.update, line.encode()).result()
    print(h.hexdigest()[:4], ballast.count(b"x"), ctypes.CDLL(None).syscall(0x5501))
' `

// watcher is a program that creates a file for each input line, and prints the event from its second inotify watch.
const watcher = `/usr/bin/python3 -uc '
import ctypes, os, sys
c, new = ctypes.CDLL(None), sys.argv[1] + "/new"
i = c.inotify_init(); c.inotify_rm_watch(i, c.inotify_add_watch(i, b"/", 0x100)); os.read(i, 99)
c.inotify_add_watch(i, sys.argv[1].encode(), 0x100)
for _ in sys.stdin:
    os.mkdir(new); os.rmdir(new); event = os.read(i, 99); print(event[0], event[16:19].decode())
' `

// TestMigrate: a program continues on another node, and neither it nor its parent notices.
func TestMigrate(t *testing.T) {
	t.Parallel()
	c, dir := harness.StartOneRoot(t, 3, "nouns.c"), "/srv"
	nouns := harness.DialogPrelude + fmt.Sprintf("run %s/nouns %[1]s; ask; ", dir)
	c.Expect(nil, nouns+"ask; end", "^ok\nok\nstatus 42\n$")
	c.Expect(nil, nouns+"migrate -n 2 $P; ask; where_pid $P; migrate 2 $P; ask; where_pid $P; end",
		`^ok\n\d+ could move to node 2, with \d\.\d MiB.\nok\n1\n\d+ has moved to node 2, .* ms.\nok\n2\nstatus 42\n$`)

	// An unprivileged process migrates at another node's request, keeps its relatives, and is stopped, continued and
	// killed on the target.
	nobody := []string{"setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"}
	c.Expect(nobody, harness.DialogPrelude+"run "+hasher+"9; ask a; onnode 3 migrate 2 $P >/dev/null; ask b; end", "^60b7 9 1\ndd8c 9 2\nstatus 0\n$")
	c.Expect(nil, harness.DialogPrelude+`sleep 600 & P=$!; asleep $P; kin() { ps -o ppid=,pgid=,sid=,args= $P; }; was=$(kin)
migrate 3 $P >/dev/null; [ "$(kin)" = "$was" ] && cat /proc/$P/where; kill -STOP $P
until grep -q 'State:.t' /proc/.local/$P/status; do sleep 0.01; done; kill -CONT $P; kill $P; wait $P 2>/dev/null; echo $?`, "^3\n143\n$")
	// A program that only this node has, in the middle of a pipeline.
	c.Expect(nil, harness.DialogPrelude+`cp /bin/cat $D/cat; seq 300000 | $D/cat | { until [ -e $D/go ]; do sleep 0.01; done; md5sum; } &
until P=$(pgrep -xf $D/cat); do sleep 0.01; done; migrate 2 $P >/dev/null; : >$D/go; wait; seq 300000 | md5sum`, `^(daef482d6c698625ab13d987d14e8781  -\n){2}$`)
	// A Go program. With HOME set, it would have a writable mapping of its telemetry counters.
	c.Expect(nil, harness.DialogPrelude+`run env -u HOME -u XDG_CONFIG_HOME gofmt; until grep -qs '^0 0x0 ' /proc/$P/task/*/syscall; do sleep 0.01; done
migrate 2 $P >/dev/null; echo "package   p" >&3; end`, "^package p\nstatus 0\n$")
	// No signal is lost or duplicated during migration.
	c.Expect(nil, harness.DialogPrelude+`run /usr/bin/python3 -uc 'import signal as s
s.pthread_sigmask(s.SIG_BLOCK, [40]); print(input())
for _ in range(int(input())): s.sigwait([40])
print(s.sigtimedwait([40], 0.2))'; ask ready; (migrate 2 $P >/dev/null; : >$D/moved) 3>&- &
n=0; until [ -e $D/moved ]; do /bin/kill -40 $P; n=$((n+1)); done; ask $n; end`, "^ready\nNone\nstatus 0\n$")

	movedJob(c)
	refusals(c, dir)
	checkpoints(c, dir)
}

// movedJob: a migrated job remains a job of its interactive shell.
func movedJob(c *harness.Cluster) {
	s := c.OpenTerminal(1)
	s.Type("sed s/^/got-/\n")
	c.WaitProcesses(1, "sed s/./got-/", 1)
	s.Type("one\n")
	s.Expect("got-one")
	for _, to := range []string{"2", "3", "1", "3", "2"} {
		c.Expect(nil, "migrate "+to+" $(pgrep -x sed)", "has moved")
		s.Type("on" + to + "\n")
		s.Expect("got-on" + to + "\r\n")
	}
	s.Type("\x1a")
	s.Expect(`Stopped`)
	s.Expect(`READY> $`)
	c.WaitStopped(2, "sed s/./got-/", true)
	s.Type("fg\n")
	c.WaitStopped(2, "sed s/./got-/", false)
	s.Type("three\n")
	s.Expect("got-three")
	s.Type("\x03")
	s.Expect(`READY> $`)
	if got := s.Command("echo $?"); got != "130\n" {
		c.T.Errorf("after ^C the status is %q", got)
	}
}

// refusals: each refused migration prints one line and leaves the process running.
func refusals(c *harness.Cluster, dir string) {
	for has, why := range map[string]string{
		`s = socket.socket(socket.AF_NETLINK, 2)`:                                          `descriptor 3 \(socket:.*\): only TCP, UDP and Unix sockets`,
		`s = socket.socket(1); s.bind("\0me")`:                                             `is bound to @me, but is neither`,
		`s = socket.socket(); s.bind(("", 0))`:                                             `not connected, but is bound to a port`,
		`s = socket.socket(); s.listen(); c = socket.socket(); c.connect(s.getsockname())`: `connections are waiting to be accepted`,
		`s = socket.socket(); s.listen(); twin()`:                                          `descriptor 3 \(socket:.*\): it is shared with process \d+`,
		`s = socket.socket(); s.setsockopt(1, 25, b"lo")`:                                  `bound to an interface`,
		`a, b = socket.socketpair(); b.sendmsg([b"x"], [(1, 1, bytes(4))]); twin()`:        `descriptor 3 .*: descriptors are queued`,
		`c = ctypes.CDLL(None); c.inotify_add_watch(c.inotify_init(), b"/tmp", 0x100)`:     `node 2: /tmp: the path refers to a different file`,
		`os.open("/dev/ptmx", os.O_RDWR)`:                                                  `descriptor 3 .*: this device cannot`,
		`os.pidfd_open(os.getppid())`:                                                      `descriptor 3 .*: it is a pidfd of process \d+, and could not send signals`,
		`open("/tmp/here", "w"); os.open("/tmp/here", os.O_PATH)`:                          `descriptor 3 \(/tmp/here\): the target node does not have the file`,
		`os.open("/tmp", 0)`:                                                               `node 2: /tmp: the path refers to a different file`,
		`os.mkdir("only"); os.chdir("only")`:                                               `node 2: enter its working directory /tmp/only`,
		`f = open(data, "r+"); os.lockf(3, 1, 0)`:                                          `descriptor 3 has a lock`,
		`f = open(data, "r+"); m = mmap.mmap(3, 0)`:                                        `writable mapping`,
		`os.chroot("/usr")`:                                                                `chroot`,
		`ctypes.CDLL(None).unshare(0x40000000)`:                                            `net namespace`,
		`m = mmap.mmap(-1, 9); twin()`:                                                     `its memory .*: it is shared with process \d+`,
		`os.open("/usr", 0); twin()`:                                                       `offset is shared with process`,
		`os.pipe(); twin()`:                                                                `descriptor 3 \(pipe.*: it is shared with process \d+`,
	} {
		c.ExpectStatus(nil, harness.DialogPrelude+`run /usr/bin/python3 -Suc 'import ctypes, mmap, os, select, _socket as socket
def twin():
    if not os.fork(): os.fork() or (p := select.poll(), p.register(0, 0), p.poll()); os._exit(0)
    os.wait()
data = "`+dir+`/data"; `+has+`; print(input()); print(input())'; ask a; migrate 2 $P; echo $?; ask b; end`,
			0, "^a\n1\nb\nstatus 0\n$", `^migrate: cannot migrate process \d+: .*`+why+".*\n$")
	}
	for script, why := range map[string]string{
		"migrate 2 1":                        "init of its node",
		"migrate 2 2":                        "no process 2", // kernel threads are outside of the process space
		"migrate 2 32999999":                 "not a process ID",
		"migrate 9 $P":                       "no such node",
		"setpriv --reuid=65534 migrate 2 $P": "only its owner and root",
		"kill -STOP $P; until grep -q 'State:.T' /proc/$P/status; do :; done; migrate 2 $P":                    "it is stopped",
		"strace -qqo /dev/null -p $P & while grep -q 'TracerPid:.0' /proc/$P/status; do :; done; migrate 2 $P": "it is traced",
		"prlimit --nofile=0: -p $P; migrate 2 $P":                                                              "its open file limit is 0",
	} {
		c.ExpectStatus(nil, harness.DialogPrelude+"sleep 600 & P=$!; asleep $P; "+script+"; echo $?; kill -9 $P", 0, "^1\n$", "^migrate: .*"+why+".*\n$")
	}
}

// checkpoints: a program resumes from its checkpoint, however often it is saved.
func checkpoints(c *harness.Cluster, dir string) {
	c.Expect(nil, harness.DialogPrelude+fmt.Sprintf("run %s/nouns %[1]s; ", dir)+`pid=$P; ask; ssi checkpoint $pid img; ask
for i in $(seq 10); do ssi checkpoint -k $pid img || exit; wait $P 2>/dev/null; run ssi restart img; ask; done; end`, "^(ok\n){12}status 42\n$")
	c.Expect(nil, harness.DialogPrelude+`run /usr/bin/python3 -uc 'import fcntl, sys; f = open("locked", "w"); fcntl.flock(f, 2); sys.stdout.writelines(sys.stdin)'
ask a; ssi checkpoint -k $P locker; wait 2>/dev/null; run ssi restart locker; ask b; flock -n locked true || echo held; end`, "^a\nb\nheld\nstatus 0\n$")
	c.Expect(nil, harness.DialogPrelude+"run "+watcher+"$D; ask; ssi checkpoint -k $P watcher; wait 2>/dev/null; run ssi restart watcher; ask; end", "^2 new\n2 new\nstatus 0\n$")
	for damage, why := range map[string]string{
		"head -c -9 img >bad":          "unexpected end of data",
		"echo text >bad":               "not a checkpoint image",
		"cp img bad; chown nobody bad": "users other than root can write",
		"cp img bad; printf damage | dd of=bad bs=1 seek=300000 conv=notrunc status=none": "damaged",
		"cp locker bad; rm locked": "/tmp/locked: no such file",
		"ssi checkpoint $P bad":    "is in use; check whether",
	} {
		c.ExpectStatus(nil, harness.DialogPrelude+"sleep 600 & P=$!; asleep $P; rm -f bad; "+damage+"; ssi restart bad; echo $?; kill $P", 0, "^126\n$", "^restart: bad: .*"+why+".*\n$")
	}
}
