package standin

import (
	"fmt"
	"os/exec"
	"testing"

	"ssi/internal/testkit"
)

// slowReaper prints the ID of a session whose leader is gone, and the PID of a zombie in it, which it reaps late.
const slowReaper = `import ctypes, os, time
ctypes.CDLL(None).prctl(36, 1) # PR_SET_CHILD_SUBREAPER
if not (leader := os.fork()):
    os.setsid(), os.fork(), os._exit(0)
os.waitpid(leader, 0)
print(leader, os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOWAIT).si_pid, flush=True)
time.sleep(0.3), os.wait()`

// TestJobAwaitsZombies: a job returns although the zombie of a holder still keeps its session's ID in use.
func TestJobAwaitsZombies(t *testing.T) {
	testkit.Program(t, "python3")
	k := start(t)
	reaper := exec.Command("python3", "-c", slowReaper)
	out, err := reaper.StdoutPipe()
	testkit.Must(t, err)
	testkit.Must(t, reaper.Start())
	defer func() { _ = reaper.Wait() }() // the kit may reap it first
	var session, zombie int32
	_, err = fmt.Fscan(out, &session, &zombie)
	testkit.Must(t, err)
	job := []Member{{PID: zombie, Parent: 1, Group: session, Session: session}}
	defer k.m.EndJob(job)
	testkit.Must(t, k.m.CreateJob(t.Context(), job))
}
