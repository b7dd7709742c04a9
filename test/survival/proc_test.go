package survival_test

import (
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestProcDuringOutage checks that calls which need another node's processes or IPC objects wait, can be killed, and
// do not block the rest of /proc. The lease of the wan profile is longer than their timeouts.
func TestProcDuringOutage(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.Start(t, 3, harness.WithProfile("wan"))
	const sleep = "setsid sleep 999 <&- >&- 2>&- & echo $!"
	remote, local := "/proc/"+c.Script(3, sleep), "/proc/"+c.Script(2, sleep)
	c.Install("outage.py")
	c.Script(1, "onnode 2 tee /srv/outage.py </srv/outage.py >/dev/null")
	finish := startKinds(c, "getncnt", "getncnt_remote", "proc_cached", "proc_fetched", "proc_sysvipc")
	c.StartJob(2, "open", "mkfifo /run/cut; exec <"+remote+"/comm; echo ready; cat /run/cut -")
	c.WaitOutput(2, "cat /run/open", "ready")
	c.StartJob(2, "scan", `mkfifo /run/listed; python3 -uc 'import os
with os.scandir("/proc") as names:
    next(names), print("ready"), open("/run/listed").read()
    try: open("`+remote+`/limits")
    except TimeoutError: print("skipped")'`)
	c.WaitOutput(2, "cat /run/scan", "ready")
	pid := strings.TrimPrefix(remote, "/proc/")
	isolate(c, 1)
	isolate(c, 2)
	c.StartJob(2, "ps", "ps -e >/dev/null")
	c.StartJob(2, "goto", `python3 -c 'import contextlib, os
with contextlib.suppress(BlockingIOError): os.write(os.open("`+local+`/goto", os.O_WRONLY), b"3")'`) // EINPROGRESS
	c.WaitStatus(2, "fenced", func(s *api.ClusterStatus) bool { return !s.Serving })
	c.Must(2, "sh", "-c", ": >/run/cut; : >/run/listed")
	open := func(path, flags string) string {
		return `python3 -c 'import os; os.fstat(os.open("` + path + `", ` + flags + `))'`
	}
	jobs := map[string]struct{ command, want string }{
		"read":  {"cat " + remote + "/comm", "sleep"},
		"lstat": {"stat -c %F " + remote, "directory"},
		"write": {"sh -c 'echo 5 >" + remote + "/oom_score_adj'", ""},
		"sysv":  {"grep -c key /proc/sysvipc/sem", "1"},
		"node":  {"grep -c Linux /cluster/node3/proc/version", "1"},
		"path":  {open(remote, "os.O_PATH | os.O_DIRECTORY"), ""},
		"leaf":  {open("/proc/sysvipc/sem", "os.O_NOFOLLOW"), ""},
	}
	for name, job := range jobs {
		c.StartJob(2, name, job.command)
		c.StartJob(2, name+"-killed", "timeout --foreground 1 "+job.command+" || echo $?")
	}
	for _, command := range []string{"ps -q " + pid, "top -bn1 -p " + pid, "top -bn1", "pgrep -f sleep"} {
		if c.Script(2, "timeout --foreground -s KILL 10 "+command+" >/dev/null 2>&1 || echo $?") == "137" {
			t.Errorf("%s waits for the end of the outage", command)
		}
	}
	for name := range jobs {
		c.ExpectEqual(name, c.WaitJob(2, name+"-killed"), "124")
	}
	c.WaitJob(2, "ps")
	c.ExpectEqual("scan", c.WaitJob(2, "scan"), "ready\nskipped")
	c.Script(2, "ls /proc /proc/sysvipc /cluster; cat /proc/cluster/*; ps -ef")
	if out := c.RunLogin(2, "", "ssi", "status").Stdout; !strings.Contains(out, "no contact with the cluster") {
		t.Errorf("ssi status: %s", out)
	}
	c.ExpectEqual("goto", c.Script(2, "cat /run/goto"), "")

	testkit.Must(t, c.Heal(c.Context(), 0, 0))
	finish()
	for name, job := range jobs {
		c.ExpectEqual(name, c.WaitJob(2, name), job.want)
	}
	c.ExpectEqual("open file", c.WaitJob(2, "open"), "ready\nsleep")
	c.WaitJob(2, "goto")
	c.WaitMatch(2, "cat "+local+"/where", "^3")
}
