package service

import (
	"errors"
	"os"
	"path/filepath"
	"strings"

	"ssi/cfs/mounts"
	"ssi/internal/api"
	"ssi/internal/whole"
)

// unlessServing runs its arguments, unless the node logs in to its root itself or serves a disk that is on iSCSI.
const unlessServing = `/bin/sh -c 'test -e ` + api.InitiatorFile + ` || ` +
	`lsblk -snro TRAN ` + mounts.DeviceDir + `/* 2>/dev/null | grep -q iscsi || exec "$$@"' - `

// generateISCSI keeps open-iscsi from disturbing the disks that the node serves. A machine can have only one iscsid.
// And open-iscsi logs out when it stops, which is before the node hands its disks over: it cannot see their mounts.
func generateISCSI(root, to string) (err error) {
	write := func(unit, text string) {
		dir := filepath.Join(to, unit+".d")
		err = errors.Join(err, os.MkdirAll(dir, 0o755), os.WriteFile(dir+"/00-ssi-iscsi.conf", []byte(text), 0o644))
	}
	for _, dir := range unitDirs() {
		text, missing := whole.Read(filepath.Join(root, dir, "open-iscsi.service"), maxFile)
		if missing != nil {
			continue
		}
		stop := "[Service]\nExecStop=\n"
		for line := range strings.Lines(string(text)) {
			if command, is := strings.CutPrefix(strings.TrimSpace(line), "ExecStop="); is {
				program := strings.TrimLeft(command, "-+!")
				stop += "ExecStop=" + strings.TrimSuffix(command, program) + unlessServing + program + "\n"
			}
		}
		write("open-iscsi.service", stop)
		for _, unit := range []string{"iscsid.service", "iscsid.socket"} {
			write(unit, "[Unit]\nConditionPathExists=!"+api.InitiatorFile+"\n")
		}
		break
	}
	return err
}
