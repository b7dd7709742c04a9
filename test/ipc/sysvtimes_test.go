package ipc_test

import (
	"math"
	"os"
	"strconv"
	"strings"
	"testing"

	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestIPCTimesSysV measures System V IPC and /dev/shm with and without the seccomp filter on the same node. Each
// figure is the lowest of three medians.
func TestIPCTimesSysV(t *testing.T) {
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: it measures; SSI_BENCH=1 runs it")
	}
	c := harness.StartOneRoot(t, 2, "sysvtimes.c")
	made := func(node, option string) string { return c.Script(1, "onnode "+node+" ipcmk "+option+" | tr -dc 0-9") }
	set, queue, segment := made("1", "-S 1"), made("1", "-Q"), made("1", "-M 4096")
	for _, row := range []struct{ what, own, other, budget string }{
		{"semop", "semop " + set, "", "+3%"},
		{"semop, set of another node", "semop " + set, "semop " + made("2", "-S 1"), "60"},
		{"semop with SEM_UNDO, set of another node", "undo " + set, "undo " + made("2", "-S 1"), "60"},
		{"msgsnd or msgrcv", "msg " + queue, "", "+3%"},
		{"msgsnd or msgrcv, queue of another node", "msg " + queue, "msg " + made("2", "-Q"), "60"},
		{"semget and IPC_RMID, IPC_PRIVATE", "private", "", ""},
		{"semget and IPC_RMID, a key", "keyed", "", ""},
		{"shmat and shmdt", "shmat " + segment, "", ""},
		{"mmap with MAP_SHARED and munmap, any file", "mmap", "", ""},
		{"/dev/shm: mmap and munmap", "shm_mmap", "", ""},
		{"/dev/shm: open and close", "open", "", ""},
		{"/dev/shm: write of 4 KiB", "write", "", ""},
		{"/dev/shm: sem_open of a new one and sem_unlink", "sem_open", "", ""},
	} {
		if row.other == "" {
			row.other = row.own
		}
		plain, ours := math.Inf(1), math.Inf(1)
		measure := func(console bool, args string) float64 {
			got := c.RunCommand(1, console, "", strings.Fields("/srv/sysvtimes "+args)...)
			µs, err := strconv.ParseFloat(strings.TrimSpace(got.Stdout), 64)
			if got.Status != 0 {
				t.Fatalf("%s: %+v", row.what, got)
			}
			testkit.Must(t, err)
			return µs
		}
		for range 3 {
			plain, ours = min(plain, measure(true, row.own)), min(ours, measure(false, row.other))
		}
		t.Logf("%-50s %8.2f µs, Linux %6.2f, budget %s", row.what, ours, plain, row.budget)
	}
}
