package mounts

import (
	"strings"
	"testing"

	"ssi/cfs/cfsd"
	"ssi/internal/proc"
)

func TestBypassingDirs(t *testing.T) {
	mounted := proc.Mounts(`2 1 8:1 / /srv rw - ext4 /dev/a rw
3 1 8:1 /www /var/www rw - ext4 /dev/a rw
4 1 8:1 / /run/ssi/disk rw - ext4 /dev/a rw
5 1 8:1 /own /own/dir rw - ext4 /dev/a rw
6 1 8:1 /x /covered rw - ext4 /dev/a rw
7 6 0:9 / /covered rw - tmpfs none rw
8 1 0:30 /@home/u /u rw - btrfs /dev/b rw,subvol=/@home
9 1 0:30 /@home2 /other rw - btrfs /dev/b rw,subvol=/@home2
`)
	for want, disk := range map[string]cfsd.Mount{
		"/var/www":  {Dir: "/srv", Dev: "8:1"},
		"/u":        {Dir: "/home", Dev: "0:30", Options: "rw,subvol=/@home"},
		"/u /other": {Dir: "/pool", Dev: "0:30", Options: "rw,subvol=/"},
	} {
		var dirs []string
		for _, m := range bypassing(mounted, directMount(disk), []string{"/own"}) {
			dirs = append(dirs, m.Dir)
		}
		if got := strings.Join(dirs, " "); got != want {
			t.Errorf("%s: got %q, want %q", disk.Dir, got, want)
		}
	}
}
