package cfs_test

import (
	"testing"

	"ssi/internal/api"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// The writes that a node loses when it is declared dead are reported by syncfs(2) on other nodes, and by `ssi status`
// until the operator dismisses the warning.
func TestLostWritesAreReported(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3)
	leader := electClient(c)
	writer := 5 - leader // it keeps its lease without the link to the server
	c.StartJob(writer, "writer", `mkfifo /run/go; exec 3>/srv/data 4<>/run/go; echo old >&3; echo open
		read x <&4; echo lost >&3; echo written; read x <&4`)
	c.WaitOutput(writer, "cat /run/writer", "open")
	testkit.Must(t, c.Cut(c.Context(), 1, writer, false))
	c.Must(writer, "sh", "-c", "echo >/run/go")
	c.WaitConsoleOutput(writer, "cat /run/writer", "written")
	testkit.Must(t, c.Pause(c.Context(), writer))
	c.WaitState(1, writer, api.Down)
	c.Script(1, "cat /srv/data") // waits for the eviction
	testkit.Must(t, c.Heal(c.Context(), 0, 0))
	testkit.Must(t, c.Resume(c.Context(), writer))
	c.WaitState(1, writer, api.Up)

	c.WaitOutput(leader, "ssi status", `may have lost writes to "/srv/data"`)
	c.Script(1, "sync /srv/data")
	c.ExpectStatus(nil, "onnode 1 sync -f /srv/data", 1, "^$", "Input/output error")
	c.Script(leader, "clreg del /cfs-lost/"+writer.String())
	c.WaitOutput(leader, "ssi status", "Nothing is wrong")
}
