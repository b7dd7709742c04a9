package migrate_test

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"ssi/internal/testkit"
	"ssi/test/harness"
)

// wanderer makes the cluster system calls named by its arguments, and prints each result and its current node.
const wanderer = `#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/wait.h>
#include "cluster.h"
int main(int argc, char **argv) {
	setlinebuf(stdout);
	for (int i = 1, status; i < argc; i++) {
		int node = atoi(argv[i] + 1), pid = getpid(), got = 0;
		if (*argv[i] == 'p') signal(SIGMIGRATE, SIG_IGN);
		if (*argv[i] == 'o') open("/dev/ptmx", 2);
		if (*argv[i] == 'm') got = migrate(node);
		if (*argv[i] == 'f' && (got = rfork(node)) == 0) return getppid() == pid ? clusternode_num() : 0;
		if (got > 0 && waitpid(got, &status, 0) == got) printf("child on %d, ", WEXITSTATUS(status));
		if (got < 0) printf("%m, ");
		printf("%s%d\n", pid == getpid() && wait(0) < 0 ? "" : "not the same on ", clusternode_num());
	}
}
`

// TestMoveOn: a process migrates from node to node and back home, at its own request or that of another process.
func TestMoveOn(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c, dir := harness.StartOneRoot(t, 3, "nouns.c"), "/srv"
	const tour = "2 3 1 3 2 1 2 3 2 1"
	nobody := []string{"setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"}
	round := "for n in " + tour + "; do migrate $n $P >/dev/null; "
	c.Expect(nil, harness.DialogPrelude+fmt.Sprintf("run %s/nouns %[1]s home; ask; ", dir)+round+"ask; where_pid $P; done; end",
		"^ok\nok\n2\nok\n3\nok\n1\n(ok\n[123]\n){7}status 42\n$")
	c.Expect(nobody, harness.DialogPrelude+"run "+hasher+"9; ask a; "+round+"done; ask b; end", "^60b7 9 1\ndd8c 9 1\nstatus 0\n$")

	// In the middle of a pipeline no byte is lost or comes twice, whether it was started here or by onnode.
	const slow = `/usr/bin/python3 -c 'import os, time
while b := os.read(0, 1000): os.write(1, b); os.path.exists("/srv/go") or time.sleep(0.01)'`
	for start, nodes := range map[string]string{"": tour, "onnode 2 ": "3 2 3"} {
		c.Expect(nil, `rm -f /srv/go; seq 300000 | `+start+slow+` | { head -c 90000; : >/tmp/flows; cat; } | md5sum &
until rm /tmp/flows 2>/dev/null; do sleep 0.01; done; P=$(pgrep -x python3)
for n in `+nodes+`; do migrate $n $P >/dev/null; done; : >/srv/go; wait`, `^daef482d6c698625ab13d987d14e8781  -\n$`)
	}
	c.Expect(nil, harness.DialogPrelude+`seq 300000 >/srv/lines; rm /srv/go; `+slow+` </srv/lines >/srv/copy & P=$!
until [ -s /srv/copy ]; do sleep 0.01; done; `+round+`done; : >/srv/go; wait; cmp /srv/lines /srv/copy`, "^$")

	// No signal is lost or duplicated during migration.
	c.Expect(nil, harness.DialogPrelude+`run /usr/bin/python3 -uc 'import signal as s
s.pthread_sigmask(s.SIG_BLOCK, [40]); print(input())
for _ in range(int(input())): s.sigwait([40])
print(s.sigtimedwait([40], 0.2))'; ask ready; (for n in 2 3 2; do migrate $n $P; done >/dev/null; : >$D/moved) 3>&- &
n=0; until [ -e $D/moved ]; do /bin/kill -40 $P; n=$((n+1)); done; ask $n; end`, "^ready\nNone\nstatus 0\n$")

	// A process that cannot migrate again keeps running where it is.
	const goHome = `; migrate 1 $P; ask ok; where_pid $P; kill $P`
	c.ExpectStatus(nil, harness.DialogPrelude+fmt.Sprintf("rm /srv/data; run %s/nouns %[1]s; ask; migrate 2 $P", dir)+goHome,
		0, "^ok\n.* has moved .*\nok\n2\n$", "permanently dropped")
	// The removal of its working directory is no obstacle.
	c.Expect(nil, harness.DialogPrelude+"mkdir /srv/dir; cd /srv/dir; run cat; cd /; ask ok; migrate 2 $P; rmdir /srv/dir"+goHome,
		"^ok\n(.* has moved .*\n){2}ok\n1\n$")

	ownMoves(c, dir)
	c.Expect(nil, harness.DialogPrelude+`sleep 600 & P=$!; asleep $P; for n in 2 3 0 2 -1; do echo $n >/proc/$P/goto; where_pid $P; done; kill $P
cat /proc/self/where; run bash -c 'echo 3 >/proc/$$/goto; read; echo there'; until [ $(where_pid $P) = 3 ]; do sleep 0.01; done; end`,
		"^2\n3\n1\n2\n1\n1\nthere\nstatus 0\n$")
	for script, why := range map[string]string{
		"echo two >/proc/$P/goto":                                 "Invalid argument",
		"echo 9 >/proc/$P/goto":                                   "Invalid argument",
		"setpriv --reuid=65534 bash -c \"echo 2 >/proc/$P/goto\"": "Permission denied",
		"kill $P; onnode -p 2 sleep 600 & P=$!; until [ $(where_pid $P) = 2 ]; do :; done; migrate 3 $P": "it is pinned",
	} {
		c.ExpectStatus(nil, `exec bash -c 'sleep 600 & P=$!; `+script+`; echo $?; kill $P'`, 0, "^1\n$", why)
	}

	// A tracer migrates to its tracee's node.
	c.Expect(nil, harness.DialogPrelude+`P=$(onnode 2 sh -c 'setsid sleep 600 </dev/null >/dev/null 2>&1 & echo $!'); asleep $P
strace -qq -e trace=none -p $P 2>&1 | cut -d' ' -f2 &
until onnode 2 grep -q 'TracerPid:.[1-9]' /proc/$P/status; do sleep 0.01; done; kill $P; wait`, "^SIGTERM\nkilled\n$")
	c.Expect(nil, `P=$(onnode 2 sh -c 'setsid sleep 600 </dev/null >/dev/null 2>&1 & echo $!'); /usr/bin/python3 -c 'import ctypes, struct, sys
call, clock = ctypes.CDLL(None).syscall, struct.pack("IIQ112x", 1, 128, 1) # perf_event_attr: the clock of a task
call(298, clock, int(sys.argv[1]), -1, -1, 0); print(call(0x5501))' $P; kill $P`, "^2\n$")
}

// ownMoves: the system calls migrate and rfork.
func ownMoves(c *harness.Cluster, dir string) {
	header, err := os.ReadFile("../libcluster/cluster.h")
	testkit.Must(c.T, err)
	source := strings.Replace(wanderer, `#include "cluster.h"`, string(header), 1)
	if got := c.RunLogin(1, source, "gcc", "-w", "-o", dir+"/wanderer", "-xc", "-"); got.Status != 0 {
		c.T.Fatalf("%+v", got)
	}
	for calls, want := range map[string]string{
		"m2 m3 m3 m0 m1": "2 3 3 1 1",
		"f2 f1 m3 f2 f1": "child on 2, 1 child on 1, 1 3 child on 2, 3 .*",
		"m-1":            "[123]",
		"m9 f9 m-2":      "(Invalid argument, 1 ?){3}",
		"p m2 f2":        "1( Operation not permitted, 1){2}",
		"o m2 f2":        "1( Operation not supported, 1){2}",
		"m2 o m3":        "2 2 Operation not supported, 2",
	} {
		c.Expect(nil, dir+"/wanderer "+calls+" | xargs", "^"+want+"\n$")
	}
}
