package client

import (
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
