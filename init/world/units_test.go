package world

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"ssi/internal/testkit"
)

func TestHardwareGenerator(t *testing.T) {
	units, out := t.TempDir(), t.TempDir()
	const reset = "[Unit]\nConditionVirtualization=\n"
	tests := []struct{ unit, conditions, want string }{
		{"multipathd.service", "ConditionKernelCommandLine=!nompath\nConditionVirtualization=!container\n",
			reset + "ConditionKernelCommandLine=!nompath\n"},
		{"smartmontools.service", "ConditionVirtualization=no\n", reset + "ConditionCPUFeature=!hypervisor\n"},
		{"fstrim.timer", "ConditionVirtualization=!private-users\n", reset + "ConditionVirtualization=!private-users\n"},
		{"irqbalance.service", "ConditionCPUs=>1\n", ""},
		{"systemd-timesyncd.service", "ConditionVirtualization=!container\n", ""},
	}
	for _, test := range tests {
		testkit.WriteFile(t, filepath.Join(units, test.unit), "[Unit]\n"+test.conditions+"[Service]\nType=simple\n", 0o644)
	}
	if text, err := exec.Command("sh", "-c", fmt.Sprintf(hardwareGenerator, units), "generator", out).CombinedOutput(); err != nil || len(text) > 0 {
		t.Fatalf("%v: %s", err, text)
	}
	for _, test := range tests {
		if got, _ := os.ReadFile(filepath.Join(out, test.unit+".d/00-ssi.conf")); string(got) != test.want {
			t.Errorf("%s: the drop-in is %q, want %q", test.unit, got, test.want)
		}
	}
}
