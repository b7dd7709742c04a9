package cluster_test

import (
	"testing"

	"ssi/internal/api"
	"ssi/test/harness"
)

// TestOrderlyEnd: a shutdown sends SIGTERM first, and the node serves its processes until they exit. A remote command
// can still see and signal processes on other nodes, and its caller gets its exit status.
func TestOrderlyEnd(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 2, harness.WithProfile("lan"))
	c.ExpectStatus(nil, `onnode 2 sh -c 'trap "ps -o comm= -p $PPID; kill -0 $PPID && echo signalled; exit 7" TERM
	echo >/var/lib/ssi/ready; while :; do sleep 0.05; done' & it=$!
until onnode 2 test -e /var/lib/ssi/ready; do :; done
onnode 2 ssi poweroff >/dev/null 2>&1
wait $it; echo $?`, 0, "^(sh|bash)\nsignalled\n7\n$", "^(Terminated\n)*$") // the shell may report the killed sleep
	c.WaitStatus(1, "node 2 left in order", func(s *api.ClusterStatus) bool {
		for _, n := range s.Nodes {
			if n.Node == 2 && n.State == api.Down {
				return n.Cause == "orderly shutdown"
			}
		}
		return false
	})
}
