package host

import (
	"strings"
	"testing"

	"ssi/internal/config"
)

func TestISCSIRootNeedsOpenISCSI(t *testing.T) {
	present := t.TempDir()
	missing, root := present+"/iscsid", []config.Storage{{Dir: "/", Target: "iqn.2026-01.test:a"}}
	if err := canLogIn(root, missing); err == nil || !strings.Contains(err.Error(), "install open-iscsi") {
		t.Errorf("without the daemon: %v", err)
	}
	if err := canLogIn(root, present); err != nil {
		t.Errorf("with the daemon: %v", err)
	}
	if err := canLogIn([]config.Storage{{Dir: "/"}}, missing); err != nil {
		t.Errorf("without a target: %v", err)
	}
}
