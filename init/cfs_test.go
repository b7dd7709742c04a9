package pid1

import (
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
	"ssi/internal/testkit"
)

// testCFS is a role cfs whose first life loses its pulse, and does not end by itself. The second one notes at its end
// whether the node role still answers.
func testCFS() int {
	dir := os.Getenv("TEST_DIR")
	term := make(chan os.Signal, 1)
	signal.Notify(term, unix.SIGTERM)
	_, first := os.Stat(filepath.Join(dir, "cfs"))
	appendLine(dir, "cfs", strconv.Itoa(os.Getpid()))
	if first != nil {
		_ = unix.Close(keeper.PulseFD)
	} else if keeper.Pulse() != nil {
		return 1
	}
	<-term
	if c, err := net.Dial("unix", filepath.Join(dir, "sock")); err == nil {
		_, _ = c.Write([]byte("nothing"))
		if n, _ := c.Read(make([]byte, 2)); n > 0 {
			appendLine(dir, "ended", "served")
		}
	}
	return 0
}

// The role cfs runs when it is asked for, anew when its pulse stops, and ends before the node role.
func TestRoleCFS(t *testing.T) {
	x := start(t, true)
	x.want("take nothing", "none")
	if lives := x.lines("cfs"); len(lives) > 0 {
		t.Fatalf("nobody has asked for %q", lives)
	}
	x.want("cfs", "ok")
	x.want("cfs", "ok")
	testkit.Eventually(t, "a second life", func() bool { return len(x.lines("cfs")) == 2 })
	_ = x.ask("halt")
	_ = x.cmd.Wait()
	if lives, ended := x.lines("cfs"), x.lines("ended"); len(lives) != 2 || !slices.Equal(ended, []string{"served"}) {
		t.Errorf("lives: %q; at their ends: %q", lives, ended)
	}
}
