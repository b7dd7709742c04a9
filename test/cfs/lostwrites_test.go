package cfs_test

import (
	"testing"

	"ssi/internal/api"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// The writes that a node loses when it is declared dead are reported on the other nodes, and by `ssi status` until the
// operator dismisses the warning.
func TestLostWritesAreReported(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3)
	c.WaitSettled(3)
	c.StartJob(3, "writer", `mkfifo /run/go; exec 3>/srv/data 4<>/run/go; echo old >&3; echo open
		read x <&4; echo lost >&3; echo written; read x <&4`)
	c.WaitOutput(3, "cat /run/writer", "open")
	testkit.Must(t, c.Cut(c.Context(), 1, 3, false))
	c.Must(3, "sh", "-c", "echo >/run/go")
	c.WaitConsoleOutput(3, "cat /run/writer", "written")
	testkit.Must(t, c.Pause(c.Context(), 3))
	c.WaitState(1, 3, api.Down)
	c.Script(1, "cat /srv/data") // waits for the eviction
	testkit.Must(t, c.Heal(c.Context(), 0, 0))
	testkit.Must(t, c.Resume(c.Context(), 3))
	c.WaitState(1, 3, api.Up)

	c.WaitOutput(2, "ssi status", `may have lost writes to "/srv/data"`)
	c.Script(3, "sync")
	c.ExpectStatus(nil, "onnode 2 sync /srv/data", 1, "^$", "Input/output error")
	c.Script(2, "clreg del /cfs-unsaved/3")
	c.WaitOutput(2, "ssi status", "Nothing is wrong")
}
