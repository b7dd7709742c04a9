package cfs_test

import (
	"strings"
	"testing"

	"ssi/test/harness"
)

// TestCFSMovedLeases: the leases of F_SETLEASE migrate with a job, in whatever state they are.
func TestCFSMovedLeases(t *testing.T) {
	c := harness.StartCFS(t, 2)
	c.Script(1, `mkdir -m 777 /srv/l; cat >/srv/l/holder.py <<'EOF'
import fcntl, os, signal, struct, sys, ctypes
c, SIG = ctypes.CDLL(None), signal.SIGUSR1
signal.pthread_sigmask(signal.SIG_BLOCK, [SIG, signal.SIGUSR2])
def lease(name, mode, kind):
    fd = os.open(name, mode | os.O_CREAT); fcntl.fcntl(fd, fcntl.F_SETSIG, SIG); fcntl.fcntl(fd, fcntl.F_SETLEASE, kind)
    return fd
def signalled():
    info = ctypes.create_string_buffer(128)
    return c.sigtimedwait(struct.pack("128s", (1 << SIG - 1).to_bytes(8, "little")), info, bytes(16)) > 0 and info[24][0]
def tried(name, mode):
    try: os.close(os.open(name, mode | os.O_NONBLOCK)); return "opened"
    except BlockingIOError: return signalled()
fds = [lease("r", 0, fcntl.F_RDLCK), lease("w", 2, fcntl.F_WRLCK), lease("down", 0, fcntl.F_WRLCK),
    lease("end-w", 0, fcntl.F_WRLCK), lease("end-r", 0, fcntl.F_RDLCK)]
tried("down", 0), tried("end-w", 1), tried("end-r", 1)
def state(): return [fcntl.fcntl(fd, fcntl.F_GETLEASE) for fd in fds], signalled(), tried("end-w", 0), tried("end-r", 0)
open("pid", "w").write(str(os.getpid()))
while signal.sigwait([signal.SIGUSR2]):
    with open("answers", "a") as out: print(eval(open("question").read()), file=out)
EOF`)
	const holder = `cd $(mktemp -dp /srv/l); : >answers; setsid -f /usr/bin/python3 -S ../holder.py </dev/null >/dev/null 2>&1
until [ -s pid ]; do sleep 0.01; done; P=$(cat pid); trap 'kill $P' EXIT
ask() { echo "$1" >question; : >answers; kill -USR2 $P; until [ -s answers ]; do sleep 0.01; done; cat answers; }
try() { migrate "$@" $P 2>&1 | grep -o "has moved\|use .migrate -j.\|waits for its lease\|has the file open"; }
`
	const state = `\(\[0, 1, 0, 2, 2\], False, False, 'opened'\)\n`
	nobody := []string{"setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"}
	c.Expect(nobody, holder+`ask 'state()'; try 2; for n in 2 1 2; do migrate -j $n $P >/dev/null; ask 'state()'; done
ask 'tried("r", 0), tried("r", 1), tried("w", 0), tried("down", 1)'`,
		"^"+state+"use .migrate -j.\n"+strings.Repeat(state, 3)+`\('opened', 3, 4, 5\)\n$`)
	// An open on the target, or one that waits on the source, prevents the migration.
	c.Expect(nobody, holder+`onnode -n 2 sh -c 'exec 5<w; echo $$ >reader; exec sleep 600' >/dev/null 2>&1 &
until [ -s reader ]; do sleep 0.01; done; try -j 2; kill $(cat reader); wait
cat down & until grep -q "BREAKER.* $! " /proc/locks; do sleep 0.01; done; try -j 2; kill $!; ask 'state()'`,
		"^has the file open\nwaits for its lease\n"+state+"$")
}
