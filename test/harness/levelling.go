package harness

import (
	"regexp"
	"slices"
	"strings"

	"ssi/internal/id"
)

// LevellingPrelude makes a script wait until a program starts on another node, which shows that the program list and
// the loads are known.
const LevellingPrelude = "cd /srv; while [ $(./job) = on1 ]; do sleep 0.05; done\n"

// Overload makes each node count one CPU, and gives node 1 more runnable tasks than a test adds. The tasks have idle
// priority.
func (c *Cluster) Overload(nodes int) {
	const cpu = `$(taskset -cp $$ | sed 's/.*[ ,-]//')`
	for n := range nodes {
		c.Must(id.Node(n+1), "sh", "-c", "taskset -cp "+cpu+" $(pgrep -P 1 -xf 'ssi node')")
	}
	c.Expect(nil, "cpu="+cpu+"; for i in 1 2 3 4 5; do taskset -c $cpu "+
		"chrt -i 0 sh -c 'while :; do :; done' </dev/null >/dev/null 2>&1 & done", "^$")
}

// CompareLevelled checks that a script has the same result with and without load levelling, and returns the nodes
// that it ran on.
func (c *Cluster) CompareLevelled(script string) (nodes []string) {
	c.T.Helper()
	where := regexp.MustCompile(`\bon\d\b`)
	plain := c.RunLogin(1, "", "bash", "-c", "cd /srv; trap '' STKFLT\n"+script)
	got := c.RunLogin(1, "", "bash", "-c", LevellingPrelude+script)
	nodes = slices.Compact(slices.Sorted(slices.Values(where.FindAllString(got.Stdout, -1))))
	plain.Stdout = strings.ReplaceAll(plain.Stdout, "on1", "on") // pinned processes stay on node 1
	if got.Stdout = where.ReplaceAllString(got.Stdout, "on"); got != plain {
		c.T.Errorf("%s:\n%+v, and without levelling\n%+v", script, got, plain)
	}
	return nodes
}
