package ipc_test

import (
	"testing"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestRelaysSurvive checks every byte of busy sockets and FIFOs while the daemons on both sides are killed.
func TestRelaysSurvive(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	for range harness.Rounds(1, 10) { // in one lab, PID 1 would delay further restarts
		t.Run("lab", relaysSurvive)
	}
}

func relaysSurvive(t *testing.T) {
	c := harness.StartCFS(t, 3)
	c.Install("relayload.py")
	c.Script(1, "mkfifo /srv/bulk /srv/lines /srv/reopened")
	roles := map[id.Node]string{1: "writer", 2: "server", 3: "client"}
	for n, role := range roles {
		c.Must(n, "mkdir", "/run/flows")
		c.StartJob(n, "load", "/usr/bin/python3 -BS /srv/relayload.py "+role)
	}
	awaitProgress := func() {
		for n, flows := range map[id.Node]string{2: "6", 3: "6"} {
			if out := c.Must(n, "sh", "-c", `cd /run; rm -f flows/*
until [ $(ls flows | wc -l) = $0 -o -s load ]; do sleep 0.02; done; cat load`, flows); out != "" {
				t.Fatalf("the %s has ended: %s", roles[n], out)
			}
		}
	}
	for _, victims := range [][]id.Node{{2}, {3}, {1, 2, 3}} {
		awaitProgress()
		for _, n := range victims {
			c.KillDaemon(n, "iod")
		}
	}
	awaitProgress()
	c.StopDaemon(2, "iod")
	c.KillDaemon(3, "iod")
	c.KillDaemon(2, "iod")
	awaitProgress()
	c.Must(3, "pkill", "-TERM", "-P", "1", "-xf", "ssi iod")
	c.KillNodeDaemon(2)
	awaitProgress()
	c.KillNodeDaemon(3)
	awaitProgress()
	for n := range roles {
		c.Must(n, "touch", "/run/enough")
	}
	for n, role := range roles {
		if out := c.WaitJob(n, "load"); out != "" {
			t.Errorf("the %s failed: %s", role, out)
		}
		c.WaitOutput(n, `echo journals: $(ls -l /proc/$(pgrep -P 1 -xf 'ssi iod')/fd | grep -c ssi-relay)`, "journals: 0")
	}
}

// TestConnectsSurvive kills iod while sockets are being connected and FIFOs opened. No call may fail, and no program
// may see a peer that did not exist.
func TestConnectsSurvive(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	for range harness.Rounds(1, 10) { // in one lab, PID 1 would delay further restarts
		t.Run("lab", func(t *testing.T) {
			c := harness.StartCFS(t, 3)
			flows := c.StartConnects()
			for _, victims := range [][]id.Node{{2}, {3}, {2}, {3}, {2, 3}, {3, 2}} {
				flows.AwaitProgress()
				for _, n := range victims {
					c.KillDaemon(n, "iod")
				}
			}
			for _, n := range []id.Node{2, 3} { // as in an upgrade
				flows.AwaitProgress()
				c.KillDaemon(n, "cfs")
			}
			flows.Stop()
			for _, n := range []id.Node{2, 3} {
				c.WaitOutput(n, `echo left: $(grep -c 'listener$\|@streams\|@datagrams' /proc/net/unix)`, "left: 0")
			}
		})
	}
}
