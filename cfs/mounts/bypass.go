package mounts

import (
	"slices"
	"strings"

	"ssi/cfs/cfsd"
	"ssi/internal/proc"
)

// bypassingDirs returns the other mount points at which users reach the files of a served disk without CFS, such as
// bind mounts that were made before it was shared. It omits those at or below the directories in exempt.
func bypassingDirs(mounted []proc.Mount, disk cfsd.Mount, exempt []string) (dirs []string) {
	var served string // the subvolumes of Btrfs have one device
	for option := range strings.SplitSeq(disk.Options, ",") {
		if subvolume, ok := strings.CutPrefix(option, "subvol="); ok {
			served = strings.TrimSuffix(subvolume, "/")
		}
	}
	for _, m := range mounted {
		if m.Dev == disk.Dev && m.Dir != disk.Dir && AtOrAbove(m.Root)(served) && Top(mounted, m.Dir).ID == m.ID &&
			!isPerNodeDir(m.Dir) && !slices.ContainsFunc(exempt, AtOrAbove(m.Dir)) {
			dirs = append(dirs, m.Dir)
		}
	}
	return dirs
}
