package storage

import (
	"os"
	"slices"
	"strings"
	"testing"

	"ssi/internal/proc"
	"ssi/internal/testkit"
)

func TestSourceDirs(t *testing.T) {
	got := (&rootCreator{stateDir: "/var/lib/ssi"}).selectSourceDirs(`/dev/sda1 /boot/efi vfat defaults
/dev/sda4 /srv/a ext4 x-ssi.node=1
/dev/sda6 /home btrfs defaults
/dev/sda7 /old ext4 ro
/dev/sda8 /var/lib/ssi ext4 defaults
/dev/sda9 /scratch ext4 x-ssi.local
/dev/sdb /absent ext4 noauto
`, proc.Mounts(`20 20 8:2 / / rw - ext4 /dev/sda2 rw
21 20 8:1 / /boot/efi rw - vfat /dev/sda1 rw
24 20 8:4 / /srv/a rw - ext4 /dev/sda4 rw
25 24 8:5 / /srv/a/b rw - xfs /dev/sda5 rw
26 20 8:6 / /home rw - btrfs /dev/sda6 rw
27 20 8:7 / /old ro - ext4 /dev/sda7 ro
28 20 8:8 / /var/lib/ssi rw - ext4 /dev/sda8 rw
29 20 8:9 / /scratch rw - ext4 /dev/sda9 rw
`))
	if want := []string{"/", "/home", "/old"}; !slices.Equal(got, want) {
		t.Errorf("%q are copied, want %q", got, want)
	}
}

// A failure of either command is reported and ends the other command.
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
