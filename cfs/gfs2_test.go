package cfs

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/kmod"
	"ssi/internal/testkit"
)

func wantOneLineError(t *testing.T, err error, want string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "\n") {
		t.Errorf("%v, want one line with %q", err, want)
	}
}

func TestFindGFS2(t *testing.T) {
	disks := kmod.Disks{Sys: t.TempDir(), Dev: t.TempDir()}
	for name, d := range map[string]struct{ protocol, table string }{
		"sda": {"lock_dlm", "one:root"}, "sdb": {"lock_nolock", "one:b"}, "sdc": {"lock_dlm", "ones:root"}, "sdd": {},
	} {
		b := make([]byte, 128<<10)
		if super := b[64<<10:]; d.protocol != "" {
			copy(super, "\x01\x16\x19\x70\x00\x00\x00\x01")
			copy(super[96:], d.protocol)
			copy(super[160:], d.table)
			copy(super[256:], name)
		}
		dir := filepath.Join(disks.Sys, "class/block", name)
		testkit.Must(t, os.MkdirAll(dir, 0o755))
		testkit.WriteFile(t, dir+"/size", fmt.Sprint(len(b)/512), 0o644)
		testkit.WriteFile(t, dir+"/uevent", "MAJOR=8\n", 0o644)
		testkit.WriteFile(t, filepath.Join(disks.Dev, name), b, 0o644)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel() // do not wait for more disks
	for _, device := range []string{"/dev/sda", "LABEL=one:root", "UUID=73646100-0000-0000-0000-000000000000"} {
		if path, err := findGFS2(ctx, disks, device, "one"); err != nil || path != disks.Dev+"/sda" {
			t.Errorf("%s: %q, %v", device, path, err)
		}
	}
	for device, want := range map[string]string{
		"/dev/sdb": "lock_nolock", "/dev/sdc": "another cluster", "/dev/sdd": "has no GFS2",
		"/dev/sde": "the disks are sda (gfs2 one:root", "sda": "names no disk",
	} {
		_, err := findGFS2(ctx, disks, device, "one")
		wantOneLineError(t, err, want)
	}
}

func TestGFS2Refused(t *testing.T) {
	_, err := New(Config{Load: func(string) error { return os.ErrNotExist }}).newImporter(nil).prepareGFS2(t.Context(), "/dev/sda")
	wantOneLineError(t, err, "this kernel has no GFS2")
	wantOneLineError(t, explainGFS2Error(unix.EUSERS), "too few journals")
}
