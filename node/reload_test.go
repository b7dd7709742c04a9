package node

import (
	"fmt"
	"strings"
	"testing"

	"ssi/internal/config"
)

func TestConfigOutputOmitsSecrets(t *testing.T) {
	from, to := config.Default(), config.Default()
	from.Netboot.Cmdline, to.Netboot.Cmdline = "iscsi_password=hidden1", `quiet iscsi_password="a hidden2"`
	if got := fmt.Sprint(configChanges(from, to)); strings.Contains(got, "hidden") || !strings.Contains(got, "quiet") {
		t.Errorf("changes: %s", got)
	}
	_, err := config.Parse("f", `netboot.cmdline = "iscsi_password=hidden\n"`)
	if err == nil || strings.Contains(err.Error(), "hidden") {
		t.Errorf("error: %v", err)
	}
}
