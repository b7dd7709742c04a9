package process_test

import (
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestFencedView: a shell on an isolated node sees local processes, but not those whose state is unknown, and ssi ps
// says so. After the node rejoins, it sees all.
func TestFencedView(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 3)
	far := strings.TrimSpace(c.RunLogin(1, "", "sh", "-c", "setsid sleep 7203 >/dev/null 2>&1 </dev/null & echo $!").Stdout)
	c.WaitProcesses(1, "sleep 7203", 1)
	shell := make(chan harness.Result, 1)
	go func() {
		defer close(shell) // also when login ends the test
		shell <- c.RunLogin(3, "", "sh", "-c", `
			look() { echo $1: $(ps -o comm= -p $$) $($2 ps -o comm= -p $0) $(pgrep -xf 'sleep 7203' | wc -l) \
				$(ssi ps -C sleep -o pid= 2>/run/warnings | wc -w) $(grep -c 'cannot be reached' /run/warnings); }
			await() { until test -e $1; do sleep 0.02; done; }
			until ps -p $0 >/dev/null; do :; done; look before
			touch /run/looked; await /run/fenced; look fenced "timeout --foreground -s KILL 1"
			touch /run/told; await /run/healed; until ps -p $0 >/dev/null; do :; done; look healed`, far)
	}()
	testkit.Eventually(c.T, "a first look", func() bool { _, status := c.Try(3, "test", "-e", "/run/looked"); return status == 0 })
	for _, n := range []id.Node{1, 2} {
		testkit.Must(c.T, c.Cut(c.Context(), 3, n, false))
	}
	c.WaitStatus(3, "fenced", func(s *api.ClusterStatus) bool { return !s.Serving })
	c.Must(3, "touch", "/run/fenced")
	testkit.Eventually(c.T, "a look while it is fenced", func() bool { _, status := c.Try(3, "test", "-e", "/run/told"); return status == 0 })
	testkit.Must(c.T, c.Heal(c.Context(), 0, 0))
	c.WaitStatus(3, "serving", func(s *api.ClusterStatus) bool { return s.Serving })
	c.Must(3, "touch", "/run/healed")
	if got, want := <-shell, "before: sh sleep 1 1 0\nfenced: sh 0 0 2\nhealed: sh sleep 1 1 0\n"; got.Stdout != want {
		t.Errorf("the shell saw %+v, want %q", got, want)
	}
}
