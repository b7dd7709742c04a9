package cfs_test

import (
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// The writes that a node loses when it is declared dead are reported by sync(1) on other nodes, and by `ssi status`
// until the operator dismisses the warning.
func TestLostWritesAreReported(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3)
	leader := electClient(c)
	writer := 5 - leader // it keeps its lease without the link to the server
	// The kernel buffers writes to a large file. Other writes of an idle node would wait for the server.
	c.Script(1, "truncate -s 1M /srv/data")
	c.StartJob(writer, "writer", `mkfifo /run/go; exec 4<>/run/go; /usr/bin/python3 -uc 'import os
f = os.open("/srv/data", os.O_WRONLY)
for text in "open", "written": os.write(f, bytes(4096)); print(text); os.read(4, 1)'`)
	c.WaitOutput(writer, "cat /run/writer", "open")
	testkit.Must(t, c.Cut(c.Context(), 1, writer, false))
	c.Must(writer, "sh", "-c", "echo >/run/go")
	c.WaitConsoleOutput(writer, "cat /run/writer", "written")
	testkit.Must(t, c.Pause(c.Context(), writer))
	c.WaitState(1, writer, api.Down)
	for _, call := range []string{"sync -f /srv/data", "sync /srv/data"} {
		c.ExpectStatus(nil, "onnode 1 "+call, 1, "^$", "Input/output error")
	}
	testkit.Must(t, c.Heal(c.Context(), 0, 0))
	testkit.Must(t, c.Resume(c.Context(), writer))
	c.WaitState(1, writer, api.Up)

	c.WaitOutput(leader, "ssi status", `may have lost writes to "/srv/data"`)
	c.Script(1, "sync /srv/data")
	c.ExpectStatus(nil, "onnode 1 sync -f /srv/data", 1, "^$", "Input/output error")
	c.Script(leader, "clreg del /cfs-lost/"+writer.String())
	c.WaitOutput(leader, "ssi status", "Nothing is wrong")
}

// A node that is declared dead while it reaches the server keeps every write that has succeeded.
func TestCutFromLeaderLosesNoWrite(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.StartCFS(t, 3)
	leader := electClient(c)
	writer := 5 - leader
	c.StartJob(writer, "writer", `mkdir /srv/d; cd /srv/d; i=0
until [ -e /run/stop ]; do i=$((i + 1)); if echo $i >$i; then echo $i >>/run/succeeded; fi; done 2>/dev/null
cat * | sort >/run/stored; echo missing $(sort /run/succeeded | comm -23 - /run/stored) end`)
	c.WaitOutput(writer, "head -1 /run/succeeded", "1")
	testkit.Must(t, c.Cut(c.Context(), leader, writer, false))
	c.WaitState(leader, writer, api.Down)
	testkit.Must(t, c.Heal(c.Context(), 0, 0))
	c.WaitState(leader, writer, api.Up)
	c.Must(writer, "touch", "/run/stop")
	if got := c.WaitJob(writer, "writer"); !strings.Contains(got, "missing end") {
		t.Error(got)
	}
}

// A process that migrates after one of its writes has failed gets the error from fsync and close, and no other does.
func TestFailedWriteMigrates(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3)
	c.AttachDisk(harness.LoopDevice(t, harness.EmptyDisk(t).Path), 2)
	c.MountShared("rw")
	// The writer's node does not know that the file has become immutable, so the write fails after it has returned.
	const lose = evaluator + `chattr() { onnode -ln 2 sh -c "nsenter -m -t \$(pgrep -P 1 -xf 'ssi cfs') sh -c 'chattr $1 /run/ssi/cfs/*.disk/f'"; }
rm -f /srv/d/f; evaluate 'f = os.open("/srv/d/f", os.O_WRONLY | os.O_CREAT); os.write(f, b"old"); os.fsync(f)'
ask 1; chattr +i; ask 'os.write(f, b"lost")'; until ! sync /srv/d/f 2>/dev/null; do :; done; chattr -i
`
	for _, test := range []struct{ move, call, want string }{
		{"migrate 3 $P", "c.fsync(f), c.fsync(f), c.close(f)", `-1, 0, 0`},
		{"migrate 3 $P; migrate 2 $P; migrate 1 $P", "c.fsync(f), c.fsync(f)", `-1, 0`},
		{"migrate 3 $P", "c.close(f),", `-1,`},
		{"migrate --dry-run 3 $P", "c.close(f),", `-1,`},
		{"ssi checkpoint -k $P img; wait 2>/dev/null; run ssi restart img", "c.fsync(f), c.fsync(f)", `-1, 0`},
	} {
		c.Expect(nil, lose+"{ "+test.move+"; } >/dev/null; ask 2; sync /srv/d/f; ask '"+test.call+"'; end",
			`^1\n4\n2\n\(`+test.want+`\)\nstatus 0\n$`)
	}
}
