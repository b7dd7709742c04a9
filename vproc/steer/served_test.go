package steer

import (
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
)

func TestServedNamesLostSockets(t *testing.T) {
	if !testkit.OwnNetwork(t) {
		return
	}
	n := newTwoNodes(t)
	listener := bindSocket(t, newSocket(t, unix.AF_INET, unix.SOCK_STREAM, 0), "0.0.0.0:80")
	_, server := remoteClient(t, listener)
	testkit.Equal(t, "before the migration", n.owner.Served(true), nil)
	n.move(n.owner, n.host, []int{listener, server})
	testkit.Equal(t, "on the owner", n.owner.Served(true), []string{"1 connections of migrated processes to a virtual address",
		"1 sockets of migrated processes, and no disk for its state"})
	testkit.Equal(t, "on the host", n.host.Served(true), nil)
}
