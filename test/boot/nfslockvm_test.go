package test

import (
	"testing"

	"ssi/internal/config"
	"ssi/internal/vmtest"
)

// On an NFS root, the command of `ssi lock` stops before another node gets the lock, and does not continue.
func TestMachinesLockOnNFS(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	m := newMachinesOf(t, site{root: config.RootNFS, count: 3, voters: 1})
	m.found()
	m.boots()
	second, third := m.node(2), m.node(3)
	m.run(m.first, "ssi addnode 52:54:00:55:00:02 --node 2 && ssi addnode 52:54:00:55:00:03 --node 3")
	second.Start()
	third.Start()
	for _, n := range []string{"2", "3"} {
		m.until(m.first, "ssi onnode "+n+" stat -f -c %T /", "nfs")
	}
	m.shell(second)
	m.shell(third)
	m.until(second, "ssi lock -n a echo free", "free")
	m.run(second, `(ssi lock a sh -c 'echo $$ >/run/pid; exec sleep 9999'; echo status $? >/run/end) & :`)
	m.until(third, "ssi lock -n a true || echo status $?", "status 75")
	const state = `read p </run/pid; read _ _ s _ </proc/$p/stat; echo state $s` // builtins: the root is cut off
	m.until(second, state, "state S")
	m.run(second, "cd /proc/$p")
	second.Link(0, false)
	m.until(third, "ssi lock -n a echo free", "free")
	m.prints(second, "read _ _ s _ <stat; echo state $s", "state T")
	second.Link(0, true)
	m.until(second, "cat /run/end", "status 137")
}
