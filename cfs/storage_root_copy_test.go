package cfs

import (
	"os"
	"slices"
	"strings"
	"testing"

	"ssi/internal/proc"
	"ssi/internal/testkit"
)

func TestPartsOfRoot(t *testing.T) {
	got := New(Config{StateDir: "/var/lib/ssi"}).partsOf(`/dev/sda1 /boot/efi vfat defaults
/dev/sda4 /srv/a ext4 x-ssi.node=1
/dev/sda6 /home btrfs defaults
/dev/sda7 /old ext4 ro
/dev/sda8 /var/lib/ssi ext4 defaults
/dev/sda9 /scratch ext4 x-ssi.local
/dev/sdb /absent ext4 noauto
`, proc.Mounts(someMounts))
	if want := []string{"/", "/home", "/old"}; !slices.Equal(got, want) {
		t.Errorf("%q are copied, want %q", got, want)
	}
}

// A program that fails is told, whichever it is, and ends the other.
func TestPipeline(t *testing.T) {
	fails := []string{"sh", "-c", "echo first >&2; seq 99999 >&2; exit 2"}
	for _, commands := range [][][]string{{fails}, {fails, {"cat"}}, {{"yes"}, fails}} {
		if err := runPipeline(t.Context(), nil, commands...); err == nil || !strings.HasPrefix(err.Error(), "first (") {
			t.Errorf("%q: %v", commands, err)
		}
	}
	if err := runPipeline(t.Context(), nil, []string{"yes"}, []string{"/no/such"}); !os.IsNotExist(err) {
		t.Errorf("a program that is missing: %v", err)
	}
	testkit.Must(t, runPipeline(t.Context(), nil, []string{"echo", "a"}, []string{"grep", "-x", "a"}))
}
