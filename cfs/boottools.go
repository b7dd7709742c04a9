package cfs

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"ssi/internal/id"
	"ssi/internal/whole"
)

// toolDir is first in the PATH of the scripts of packages: see packaging/etc/apt/apt.conf.d/90ssi.
const toolDir = "/run/ssi/sbin"

// offerBootTools has packages that are installed here make initramfs and boot menu on the node that starts by them:
// these programs look at the disks of the machine that they run on.
func offerBootTools(server id.Node) error {
	err := os.MkdirAll(toolDir, 0o755)
	for _, name := range []string{"update-initramfs", "update-grub"} {
		script := fmt.Appendf(nil, "#!/bin/sh\n[ ! -x %[1]s ] || exec /sbin/ssi onnode %d %[1]s \"$@\" </dev/null\n",
			"/usr/sbin/"+name, server)
		err = errors.Join(err, whole.Write(filepath.Join(toolDir, name), 0o755, script))
	}
	return err
}
