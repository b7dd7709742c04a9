package service

import (
	"os"
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/testkit"
)

func TestOpenISCSILeavesServedDisks(t *testing.T) {
	root, to := t.TempDir(), t.TempDir()
	testkit.WriteFile(t, root+"/"+lib+"open-iscsi.service", "[Service]\nExecStart=/in\nExecStop=-/umount a\nExecStop=/out\n", 0o644)
	testkit.Must(t, Generate(root, to, true, false))
	for unit, want := range map[string]string{
		"open-iscsi.service": "ExecStop=\nExecStop=-" + unlessServing + "/umount a\nExecStop=" + unlessServing + "/out\n",
		"iscsid.socket":      "ConditionPathExists=!" + api.InitiatorFile + "\n",
	} {
		if got, err := os.ReadFile(to + "/" + unit + ".d/00-ssi-iscsi.conf"); !strings.HasSuffix(string(got), want) {
			t.Errorf("%s: %q, %v", unit, got, err)
		}
	}
}
