package migrate_test

import (
	"testing"

	"ssi/test/harness"
)

// TestUnusualRelatives: the job of an ordinary user keeps the ties of testdata/relatives.c.
func TestUnusualRelatives(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3)
	c.Install("relatives.c")
	c.Expect(nil, `cd /srv; mkfifo -m 666 dialog
setpriv --reuid 65534 --regid 65534 --clear-groups setsid -f ./relatives </dev/null >/dev/null 2>&1
pid=$(cat dialog); check() { where_pid $pid; kill -USR1 $pid; cat dialog; }; check
migrate --dry-run -j 2 $pid >/dev/null; check
for node in 2 3 1; do migrate -j $node $pid >/dev/null; check; done
ssi checkpoint --job --kill $pid image >/dev/null; onnode 2 ssi restart image </dev/null >log 2>&1 &
until [ "$(where_pid $pid 2>&1)" = 2 ] || [ -s log ]; do sleep 0.05; done; cat log; check
ssi drain 2 >/dev/null 2>&1; check`, "^1\nok\n1\nok\n2\nok\n3\nok\n1\nok\n2\nok\n[13]\nok\n$")
}

// TestLargeJob: a job can have more processes than one node may run commands on another.
func TestLargeJob(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 2)
	c.Expect(nil, `cd /srv; mkfifo dialog
setsid -f /usr/bin/python3 -Sc 'import os, signal
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1]); r, w = os.pipe()
children = [os.fork() or os._exit(len(os.read(r, 1))) for _ in range(400)]
print(os.getpid(), file=open("dialog", "w"), flush=True); signal.sigwait([signal.SIGUSR1]); os.write(w, bytes(400))
print({os.waitpid(child, 0)[1] for child in children}, file=open("dialog", "w"))' </dev/null >/dev/null 2>&1
pid=$(cat dialog); migrate -j 2 $pid >/dev/null; where_pid $pid; kill -USR1 $pid; cat dialog`, `^2\n\{256\}\n$`)
}
