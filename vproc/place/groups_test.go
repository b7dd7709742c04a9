package place

import (
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"ssi/internal/id"
	"ssi/internal/testkit"
)

func TestSpread(t *testing.T) {
	leader := exec.CommandContext(t.Context(), "sleep", "999")
	leader.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	testkit.Must(t, leader.Start())
	group, dir := id.PID(leader.Process.Pid), filepath.Join(t.TempDir(), "surrogates")
	reopen := func(when string, want bool) *Table {
		t.Helper()
		table, err := Open(group.Home(), dir)
		testkit.Must(t, err)
		if got := table.Spread(group); got != want {
			t.Errorf("%s: Spread = %v, want %v", when, got, want)
		}
		return table
	}
	table := reopen("without a surrogate", false)
	testkit.Must(t, os.WriteFile(table.groups, append(make([]byte, groupOffset(group)), "previous"...), 0o600))
	reopen("with a reused ID", false)
	table.Away(group, 2)
	table.Back(group)
	reopen("after the surrogate", true)
	testkit.Must(t, leader.Process.Kill())
	_ = leader.Wait()
	reopen("after the leader", true)
}
