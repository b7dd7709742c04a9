package keeper

import (
	"os"
	"os/exec"
	"testing"

	"ssi/internal/testkit"
)

// A role is known whatever its file is, and a user's set-user-ID program is none.
func TestRoleOf(t *testing.T) {
	testkit.NeedRoot(t, "roles are root's")
	dir := t.TempDir()
	testkit.Must(t, os.Symlink(testkit.Program(t, "tee"), dir+"/ssi"))
	for realUID, want := range map[string]string{"0": "mount", "1": ""} {
		cmd := exec.Command("setpriv", "--ruid", realUID, "bash", "-pc", "exec -a ssi ./ssi mount")
		cmd.Dir = dir
		in, _ := cmd.StdinPipe()
		out, _ := cmd.StdoutPipe()
		testkit.Must(t, cmd.Start())
		in.Write([]byte{0})
		_, err := out.Read([]byte{0})
		if got := RoleOf(cmd.Process.Pid); got != want || err != nil {
			t.Errorf("of user %s: %q, %v", realUID, got, err)
		}
		in.Close()
		testkit.Must(t, cmd.Wait())
	}
}
