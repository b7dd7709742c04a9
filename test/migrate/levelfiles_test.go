package migrate_test

import (
	"slices"
	"testing"

	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestLevelledFiles: the regular files of a program stay regular files, or the program is not levelled.
func TestLevelledFiles(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 2, harness.WithProfile("wan"))
	c.Install("job.c", "seeker.c")
	c.Script(1, `printf '/srv/job\n/srv/seeker\n' >/cluster/etc/loadlevellist`)
	c.Overload(2)
	const offset = `grep pos: /proc/$$/fdinfo/1 >pos`
	for _, script := range []string{
		"./seeker >out; cat out",
		"echo old >out; { echo a; ./seeker; " + offset + "; echo b; } >>out 2>&1; cat out pos",
		"echo old >/var/tmp/out; { ./seeker; " + offset + "; } >>/var/tmp/out; cat /var/tmp/out pos",
	} {
		testkit.Eventually(t, "it leaves: "+script, func() bool {
			return slices.Contains(c.CompareLevelled(script), "on2") || t.Failed()
		})
	}
	for _, script := range []string{
		"sh -c './seeker >out; :'; cat out",
		"{ echo a; ./seeker; " + offset + "; echo b; } >out; cat out pos",
		"{ rm unnamed; ./seeker; cat /proc/$$/fd/1 >&2; } 1<>unnamed 2>copy; cat copy",
	} {
		if nodes := c.CompareLevelled(script); !slices.Equal(nodes, []string{"on1"}) {
			t.Errorf("%s has run %s", script, nodes)
		}
	}

	// The same holds for running processes. These are pinned until they have started.
	c.Expect(nil, `cd /srv; trap '' 16; exec </dev/null 2>/dev/null
{ ./seeker stop & echo $! >stays; wait; } >shared &
./seeker stop >/var/tmp/own & echo $! >leaves`, "^$")
	c.WaitOutput(1, "where_pid $(cat /srv/leaves)", "2")
	c.WaitOutput(1, "ssi balance --dry-run -n 1", "the file offset is shared")
	c.Expect(nil, `cd /srv; : >stop; until [ $(cat shared /var/tmp/own | grep -c end) = 2 ]; do sleep 0.05; done
cat shared /var/tmp/own`, "^head on1 file\nend\nhead on2 file\nend\n$")
}
