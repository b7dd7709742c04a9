package install

import (
	"fmt"
	"path"
	"slices"

	"ssi/cfs/mounts"
)

// restoreIdentities replaces the links to this node's iSCSI name and NVMe host ID with the files. It removes them if
// ssi has created their directory and no package has used it since.
func restoreIdentities(d *disk, o UndoOptions) error {
	paths := mounts.IdentityPaths()
	for _, p := range paths {
		link, err := d.look(p)
		if err != nil {
			return fmt.Errorf("%s: %w", p, err)
		} else if link.target != mounts.OwnDir+p {
			continue
		}
		dir, verb := path.Dir(p), "remove"
		other := func(name string) bool { return !slices.Contains(paths, path.Join(dir, name)) }
		own, err := d.look(link.target)
		if own.kind == kindFile && (!d.isDir(mounts.CreatedDirs+dir) || slices.ContainsFunc(d.list(dir), other)) {
			verb = "restore"
		}
		switch {
		case err != nil:
		case o.DryRun:
			_, err = fmt.Fprintf(o.Out, "would %-7s %s\n", verb, p)
		case verb == "restore":
			err = d.write(p, own.content, own.mode)
		default:
			if err = d.remove(p); err == nil && len(d.list(dir)) == 0 {
				err = d.remove(dir)
			}
		}
		if err == nil && !o.DryRun {
			_, err = fmt.Fprintf(o.Out, "%-13s%s\n", past(verb), p)
		}
		if err != nil {
			return fmt.Errorf("%s: %w; run it again when that is repaired", p, err)
		}
	}
	return nil
}
