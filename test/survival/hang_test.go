package survival_test

import (
	"testing"

	"ssi/internal/api"
	"ssi/test/harness"
)

const hungMessage = "a daemon is not responding"

// TestHungDaemons: PID 1 reports and restarts every daemon that hangs, and keeps its goroutine stacks.
func TestHungDaemons(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3, harness.WithProfile("lan"))
	c.StartJob(2, "guest", "onnode 3 sleep 9002")
	c.WaitConsoleOutput(3, "cat /proc/$(pgrep -xf 'sleep 9002')/wchan", "nanosleep") // it needs no more files

	daemons := []string{"cfs", "iod", "mount", "rexecd", "spawn"}
	for _, name := range daemons {
		c.StopDaemon(1, name)
	}
	c.StopDaemon(3, "node")
	c.WaitState(2, 3, api.Down)
	c.WaitFrozen(3, "sleep 9002") // its caller was told that it has ended
	c.WaitConsoleOutput(2, "ssi status", "not responding: cfs, iod, mount, rexecd, spawn")

	for _, name := range daemons {
		c.WaitLog(1, hungMessage, name)
		c.WaitConsoleOutput(1, "cat /run/ssi/stacks/"+name, "goroutine 1 ")
	}
	c.WaitSettled(3)
	c.WaitProcesses(3, "sleep 9002", 0)
	c.Script(2, "onnode 1 sh -ec 'ps 1 >/srv/ps; sync /srv/ps; touch /dev/shm/after'")
	c.WaitConsoleOutput(2, "ssi status", "Nothing is wrong")
}
