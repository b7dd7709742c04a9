package boot_test

import (
	"testing"

	"ssi/internal/config"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// On an NFS root, the command of `ssi lock` stops before another node gets the lock, and does not continue. A
// remote command ends before the lock that it has inherited.
func TestMachinesLockOnNFS(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	m := harness.StartSite(t, harness.Site{Root: config.RootNFS, Count: 3, Voters: 1})
	m.InitCluster()
	m.WaitNetboot()
	second, third := m.NetbootNode(2), m.NetbootNode(3)
	m.Must(m.First, "ssi addnode 52:54:00:55:00:02 --node 2 && ssi addnode 52:54:00:55:00:03 --node 3")
	second.Start()
	third.Start()
	for _, n := range []string{"2", "3"} {
		m.WaitOutput(m.First, "ssi onnode "+n+" stat -f -c %T /", "nfs")
	}
	m.OpenShell(second)
	m.OpenShell(third)
	m.WaitOutput(second, "ssi lock -n a echo free", "free")
	m.Must(second, `(ssi lock a sh -c 'echo $$ >/run/pid; exec sleep 9999'; echo status $? >/run/end) & :`)
	m.WaitOutput(third, "ssi lock -n a true || echo status $?", "status 75")
	const state = `read p </run/pid; read _ _ s _ </proc/$p/stat; echo state $s` // builtins: the root is cut off
	m.WaitOutput(second, state, "state S")
	m.Must(second, `(flock /srv/lock ssi onnode 3 sh -c 'echo $$ >/run/pid; exec sleep 9999' </dev/null &)`)
	m.WaitOutput(third, state, "state S")
	m.Must(third, `(until flock -n 8; do :; done; read _ _ s _ </proc/$p/stat || s=Z; echo state $s) 8>/srv/lock >/run/seen & :`)
	m.Must(second, "cd /proc/$p")
	second.Link(0, false)
	m.WaitOutput(third, harness.SlowPoll+"cat /run/seen", "state")
	m.ExpectLine(third, "cat /run/seen", "state Z")
	m.WaitOutput(third, "ssi lock -n a echo free", "free")
	m.ExpectLine(second, "read _ _ s _ <stat; echo state $s", "state T")
	second.Link(0, true)
	m.WaitOutput(second, "cat /run/end", "status 137")
}
