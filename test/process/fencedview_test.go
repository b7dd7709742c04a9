package test

import (
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
)

// TestFencedView: a shell on a node that is cut off sees the processes of that node, and none
// of which nobody can tell whether they still run; when the node is back, it sees all.
func TestFencedView(t *testing.T) {
	t.Parallel()
	c := start(t, 3)
	far := strings.TrimSpace(c.login(1, "", "sh", "-c", "setsid sleep 7203 >/dev/null 2>&1 </dev/null & echo $!").stdout)
	shell := make(chan result, 1)
	go func() {
		defer close(shell) // also when login ends the test
		shell <- c.login(3, "", "sh", "-c", `
			look() { echo $1: $(ps -o comm= -p $$) $(ps -o comm= -p $0) $(pgrep -xf 'sleep 7203' | wc -l) $(ssi ps -C sleep -o pid= 2>&1 | wc -w); }
			await() { until test -e $1; do sleep 0.02; done; }
			until ps -p $0 >/dev/null; do :; done; look before
			touch /run/looked; await /run/fenced; look fenced
			touch /run/told; await /run/healed; until ps -p $0 >/dev/null; do :; done; look healed`, far)
	}()
	testkit.Eventually(c.t, "a first look", func() bool { _, status := c.try(3, "test", "-e", "/run/looked"); return status == 0 })
	for _, n := range []id.Node{1, 2} {
		testkit.Must(c.t, c.Cut(c.ctx(), 3, n, false))
	}
	c.await(3, "fenced", func(s *api.ClusterStatus) bool { return !s.Serving })
	c.do(3, "touch", "/run/fenced")
	testkit.Eventually(c.t, "a look while it is fenced", func() bool { _, status := c.try(3, "test", "-e", "/run/told"); return status == 0 })
	testkit.Must(c.t, c.Heal(c.ctx(), 0, 0))
	c.await(3, "serving", func(s *api.ClusterStatus) bool { return s.Serving })
	c.do(3, "touch", "/run/healed")
	if got, want := <-shell, "before: sh sleep 1 1\nfenced: sh 0 0\nhealed: sh sleep 1 1\n"; got.stdout != want {
		t.Errorf("the shell saw %+v, want %q", got, want)
	}
}
