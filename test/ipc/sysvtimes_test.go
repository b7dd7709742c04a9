package ipc_test

import (
	"fmt"
	"os"
	"testing"

	"ssi/lab"
	"ssi/test/harness"
)

// sysvTime returns a function that runs sysvtimes on node 1, without the seccomp filter if console is set.
func sysvTime(c *harness.Cluster, console bool, args string) func() float64 {
	return func() float64 { return microseconds(c, console, "/srv/sysvtimes "+args) }
}

func makeObject(c *harness.Cluster, node, option string) string {
	return c.Script(1, "onnode "+node+" ipcmk -p 666 "+option+" | tr -dc 0-9")
}

func needBench(t *testing.T) {
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: it measures; SSI_BENCH=1 runs it")
	}
}

// TestIPCTimesSysV measures System V IPC and /dev/shm with and without the seccomp filter on the same node. Each
// figure is the lowest of seven medians.
func TestIPCTimesSysV(t *testing.T) {
	needBench(t)
	c := harness.StartOneRoot(t, 2, "sysvtimes.c")
	for _, row := range []struct{ what, args, budget string }{
		{"semop", "semop " + makeObject(c, "1", "-S 1"), "+3%"},
		{"msgsnd or msgrcv", "msg " + makeObject(c, "1", "-Q"), "+3%"},
		{"shmat and shmdt", "shmat " + makeObject(c, "1", "-M 4096"), ""},
		{"mmap with MAP_SHARED and munmap, any file", "mmap", ""},
		{"/dev/shm: mmap and munmap", "shm_mmap", ""},
		{"/dev/shm: open and close", "open", ""},
		{"/dev/shm: write of 4 KiB", "write", ""},
	} {
		µs := lowest(sysvTime(c, false, row.args), sysvTime(c, true, row.args))
		t.Logf("%-50s %8.2f µs, Linux %6.2f, budget %s", row.what, µs[0], µs[1], row.budget)
	}
}

// TestIPCTimesRemote measures operations on the objects of another node, and their floor.
func TestIPCTimesRemote(t *testing.T) {
	needBench(t)
	c := harness.StartOneRoot(t, 2)
	floor, set, queue := remoteCallFloor(c), makeObject(c, "2", "-S 1"), makeObject(c, "2", "-Q")
	rows := []string{"semop", "semop with SEM_UNDO", "semop, not root", "msgsnd or msgrcv"}
	µs := lowest(floor, sysvTime(c, false, "semop "+set), sysvTime(c, false, "undo "+set), func() float64 {
		return microseconds(c, false, "setpriv --reuid=4711 --regid=4711 --groups=4712 /srv/sysvtimes semop "+set)
	}, sysvTime(c, false, "msg "+queue))
	for i, what := range rows {
		t.Logf("%-24s %8.1f µs, floor %6.1f: %4.2f times; budget 3", what, µs[i+1], µs[0], µs[i+1]/µs[0])
	}
}

// TestIPCTimesNames measures the creation and lookup of local names, on a node that does not have their index.
func TestIPCTimesNames(t *testing.T) {
	needBench(t)
	for _, nodes := range []int{3, 30} {
		t.Run(fmt.Sprint(nodes, " nodes"), func(t *testing.T) {
			c := harness.Start(t, nodes, harness.WithProfile("wan"), func(o *lab.Options) { o.Root = "/" })
			c.Install("sysvtimes.c")
			for _, row := range []struct{ what, args string }{
				{"semget and IPC_RMID, IPC_PRIVATE", "private"},
				{"semget and IPC_RMID, a key", "keyed"},
				{"semget of a missing key", "no_key"},
				{"mq_open of a new queue and mq_unlink", "mq_open"},
				{"/dev/shm: sem_open of a new one and sem_unlink", "sem_open"},
				{"/dev/shm: create, close and unlink", "create"},
				{"/dev/shm: open of a missing file", "no_file"},
			} {
				µs := lowest(func() float64 { return microseconds(c, false, "onnode 2 /srv/sysvtimes "+row.args) })
				t.Logf("%-50s %8.1f µs, Linux %6.2f", row.what, µs[0], sysvTime(c, true, row.args)())
			}
		})
	}
}
