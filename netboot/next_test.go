package netboot

import (
	"bytes"
	"os"
	"strings"
	"testing"

	"ssi/internal/testkit"
)

// A running machine gets the files and the command line that its boot loader would.
func TestFetchNext(t *testing.T) {
	w := newWire(t)
	machine := New(Config{Registry: w.reg, Log: testkit.NewLog(t, "machine").Logger})
	machine.dial = w.dial
	if _, _, _, err := machine.FetchNext(t.Context(), t.TempDir(), ""); err == nil {
		t.Error("no error without a boot server")
	}
	w.node("s0", "10.9.0.1/24", true).serve()
	var kernel, initramfs, cmdline string
	testkit.Eventually(t, "the boot files", func() bool {
		var err error
		kernel, initramfs, cmdline, err = machine.FetchNext(t.Context(), t.TempDir(), "01-52-54-00-00-00-02")
		return err == nil
	})
	for path, want := range map[string][]byte{kernel: bzImage(), initramfs: archive(16 << 20)} {
		if got, err := os.ReadFile(path); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s has %d of %d bytes: %v", path, len(got), len(want), err)
		}
	}
	if !strings.HasPrefix(cmdline, "rdinit=/sbin/ssi ") ||
		!strings.HasSuffix(cmdline, " ssi.cluster=http://10.9.0.1:8067 BOOTIF=01-52-54-00-00-00-02") {
		t.Errorf("command line %q", cmdline)
	}
}
