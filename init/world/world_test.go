package world

import (
	"errors"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
	"ssi/internal/testkit"
)

func TestEndingOf(t *testing.T) {
	const killed = unix.WaitStatus(unix.SIGKILL)
	said := func(e keeper.Ending) unix.WaitStatus { return (keeper.StatusEnding + unix.WaitStatus(e)) << 8 }
	for end, want := range map[outcome]keeper.Ending{
		{killed, said(keeper.Halt)}: keeper.Halt, {killed, said(keeper.Kexec)}: keeper.Kexec,
		{unix.WaitStatus(unix.SIGHUP), killed}: keeper.Reboot, {unix.WaitStatus(unix.SIGINT), killed}: keeper.PowerOff,
		{killed, killed}: 0, {said(keeper.Halt), killed}: 0, {killed, 2 << 8}: 0,
	} {
		if got := endingOf(end.first, end.init); got != want {
			t.Errorf("%#x: %v, want %v", end, got, want)
		}
	}
}

func TestRespawned(t *testing.T) {
	got := respawned("\ufeff#a:3:respawn:comment\r\nb:23:respawn:+web -l :80\r\nc:2:respawn:two\n::respawn:busy\n::respawn:-/bin/sh\n" +
		"1:3:respawn:/sbin/getty tty1\nl3:3:wait:/etc/init.d/rc 3\nnonsense\nd:3:respawn:\nid:3:initdefault:")
	if want := []string{"web -l :80", "busy"}; !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
}

// A root without systemd says what to do.
func TestSystemdIn(t *testing.T) {
	root := t.TempDir()
	if _, err := systemdIn(root); err == nil || !strings.Contains(err.Error(), "install systemd-sysv") {
		t.Error(err)
	}
	testkit.WriteFile(t, filepath.Join(root, "lib/systemd/systemd"), "", 0o755)
	if path, err := systemdIn(root); err != nil || path != "/lib/systemd/systemd" {
		t.Errorf("%s, %v", path, err)
	}
	testkit.WriteFile(t, filepath.Join(root, "lib/systemd/libsystemd-shared-241.so"), "", 0o644) // of Debian 10
	if _, err := systemdIn(root); !errors.Is(err, ErrNoSystemd) || !strings.Contains(err.Error(), "247 or later (found 241)") {
		t.Error(err)
	}
	if err := Inside(nil, nil); err == nil {
		t.Error("this process becomes systemd")
	}
}
