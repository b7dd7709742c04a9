package cfs

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/cfs/internal/catalog"
	"ssi/cfs/mounts"
	"ssi/cluster/registry"
	"ssi/internal/whole"
)

// toolDir comes first in the PATH of package scripts; see packaging/etc/apt/apt.conf.d/90ssi.
const toolDir = "/run/ssi/sbin"

// installBootTools makes packages installed on this node update the initramfs and boot menu on the node that boots
// from the root. Those programs inspect the disks of the machine that they run on.
func installBootTools(root catalog.Location) error {
	if root.OnStorage() {
		return writeTools(`/sbin/ssi kernel --update </dev/null >&2 || true`) // one bad disk must not stop dpkg
	}
	dir := "/usr/sbin"
	if root.CFS {
		dir = toolDir
	}
	return writeTools(fmt.Sprintf(`exec /sbin/ssi onnode %d %s/NAME "$@" </dev/null`, root.Node, dir))
}

// installServerBootTools lets the boot tools on the root's server find the disks underneath CFS. The caller must be in
// the users' mount namespace.
func installServerBootTools() error {
	// Debian's initramfs mounts /run noexec. The remount fails in a container, which has no boot menu anyway.
	_ = unix.Mount("", "/run", "", unix.MS_REMOUNT|unix.MS_BIND|unix.MS_NOSUID|unix.MS_NODEV, "")
	return writeTools(`{ cd ` + mounts.DeviceDir + ` && exec /usr/sbin/NAME "$@"; }`)
}

// writeTools writes a wrapper for each boot tool. The wrapper runs command, with NAME replaced by the tool's name.
func writeTools(command string) error {
	err := os.MkdirAll(toolDir, 0o755)
	for _, name := range []string{"update-initramfs", "update-grub"} {
		script := strings.ReplaceAll("#!/bin/sh\n[ ! -x /usr/sbin/NAME ] || "+command+"\n", "NAME", name)
		err = errors.Join(err, whole.Write(filepath.Join(toolDir, name), 0o755, []byte(script)))
	}
	return err
}

// OnStorage reports whether the shared root is on a disk with a [[storage]] table, from which no machine boots.
func OnStorage(view registry.View) bool {
	root, err := catalog.ReadRoot(view)
	return err == nil && root.OnStorage()
}
