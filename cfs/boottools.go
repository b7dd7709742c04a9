package cfs

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/whole"
)

// toolDir is first in the PATH of the scripts of packages: see packaging/etc/apt/apt.conf.d/90ssi.
const toolDir = "/run/ssi/sbin"

// offerBootTools has packages that are installed here make initramfs and boot menu on the node that starts by them:
// these programs look at the disks of the machine that they run on.
func offerBootTools(root Place) error {
	if root.stored() {
		return writeTools(`echo "NAME is left out: no machine starts from this root, see takeover.md of ssi" >&2`)
	}
	there := "/usr/sbin"
	if root.CFS {
		there = toolDir
	}
	return writeTools(fmt.Sprintf(`exec /sbin/ssi onnode %d %s/NAME "$@" </dev/null`, root.Node, there))
}

// offerOwnTools has them find the disks beneath CFS on that node. It is called in the mount namespace of users.
func offerOwnTools() error {
	// Debian's initramfs mounts it noexec. Where its flags are locked, as in a container, there is no boot menu.
	_ = unix.Mount("", "/run", "", unix.MS_REMOUNT|unix.MS_BIND|unix.MS_NOSUID|unix.MS_NODEV, "")
	return writeTools(`{ cd ` + deviceDir + ` && exec /usr/sbin/NAME "$@"; }`)
}

// writeTools has a command run in place of each, with its name for NAME.
func writeTools(command string) error {
	err := os.MkdirAll(toolDir, 0o755)
	for _, name := range []string{"update-initramfs", "update-grub"} {
		script := strings.ReplaceAll("#!/bin/sh\n[ ! -x /usr/sbin/NAME ] || "+command+"\n", "NAME", name)
		err = errors.Join(err, whole.Write(filepath.Join(toolDir, name), 0o755, []byte(script)))
	}
	return err
}
