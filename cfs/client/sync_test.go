package client

import (
	"errors"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/cfs/journal"
	"ssi/cfs/rpc"
	"ssi/internal/testkit"
)

// A loss that this node learns of late must not look new to a node that has booted since.
func TestServerLossIsNotPassedOn(t *testing.T) {
	table, err := journal.CreateTable()
	testkit.Must(t, err)
	defer table.Close()
	c := &Client{table: table}
	c.recordFailure(unix.ENOSPC)
	own := c.LastFailure()
	c.failure.Reported = true
	c.noteDiskLoss(&rpc.Reply{Count: 1})
	if got := c.LastFailure(); got != own || own.Errno == 0 || c.failure.Reported {
		t.Errorf("LastFailure = %v, want %v; Reported = %t, want false", got, own, c.failure.Reported)
	}
}

func newDisconnectedClient(t *testing.T, table *journal.Table) *Client {
	proc, err := os.Open("/proc")
	testkit.Must(t, err)
	t.Cleanup(func() { proc.Close() })
	c := &Client{table: table, proc: int(proc.Fd())}
	t.Cleanup(c.jobs.Wait)
	entries := map[byte][][2][]byte{keyProbed: {{}}}
	for key, value := range table.All() {
		entries[key[0]] = append(entries[key[0]], [2][]byte{key[1:], value})
	}
	c.loadState(entries)
	return c
}

// The daemon may be killed before the sync hook has given an error to the kernel. Periodic write-back does not wait
// for an absent server.
func TestHookRepeatsUndeliveredError(t *testing.T) {
	table, err := journal.CreateTable()
	testkit.Must(t, err)
	defer table.Close()
	c := newDisconnectedClient(t, table)
	c.recordFailure(unix.ENOSPC)
	for i := range 2 {
		c = newDisconnectedClient(t, table)
		if err := c.hookSyncfs(t.Context()); !errors.Is(err, unix.ENOSPC) {
			t.Errorf("process %d: %v, want ENOSPC", i, err)
		}
	}
	testkit.Must(t, c.hookSyncfs(t.Context()))
	testkit.Must(t, newDisconnectedClient(t, table).hookSyncfs(t.Context()))
}
