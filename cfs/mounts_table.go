package cfs

import (
	"io"
	"os"
	"slices"
	"strings"

	"ssi/cfs/cfsd"
	"ssi/internal/api"
	"ssi/internal/proc"
)

// mountTable tells what the users' processes of this node have mounted.
type mountTable struct{ *os.File }

// read is the mounts now.
func (t mountTable) read() ([]proc.Mount, error) {
	if _, err := t.Seek(0, io.SeekStart); err != nil {
		return nil, err
	}
	b, err := io.ReadAll(t)
	return proc.Mounts(string(b)), err
}

// rootMount is that of /.
func rootMount(mounted []proc.Mount) proc.Mount { return topMount(mounted, "/") }

// topMount is the one that is seen at a directory; the zero value if there is none.
func topMount(mounted []proc.Mount, dir string) proc.Mount {
	for _, m := range mounted {
		if m.Dir == dir && !slices.ContainsFunc(mounted, func(o proc.Mount) bool {
			return o.Dir == dir && o.Parent == m.ID && o.ID != m.ID
		}) {
			return m
		}
	}
	return proc.Mount{}
}

// children is where something is mounted in a mount.
func children(mounted []proc.Mount, of proc.Mount) (dirs []string) {
	for _, m := range mounted {
		if m.Parent == of.ID && m.Dir != of.Dir && !slices.ContainsFunc(dirs, above(m.Dir)) {
			dirs = append(slices.DeleteFunc(dirs, func(d string) bool { return above(d)(m.Dir) }), m.Dir)
		}
	}
	return dirs
}

// above matches a directory and those that it lies in.
func above(path string) func(string) bool {
	return func(dir string) bool { return strings.HasPrefix(path+"/", dir+"/") }
}

// disks is where the file systems of this node's disks are mounted, but for the root: what others see of them.
func disks(all []proc.Mount) []string {
	var dirs []string
	for _, m := range all {
		// of a file system that is mounted elsewhere
		part := m.Root != "/" && !slices.Contains(m.Options, "subvol="+m.Root)
		if strings.HasPrefix(m.Source, "/dev/") && !slices.Contains(reachable(), m.Kind) && m.Dir != "/" && !part &&
			!ownDir(m.Dir) && !strings.HasPrefix(m.Dir, keptDir+"/") && !slices.Contains(dirs, m.Dir) {
			dirs = append(dirs, m.Dir)
		}
	}
	return dirs
}

// ownDir reports whether a directory is in a part of the tree that every node has for itself.
func ownDir(dir string) bool {
	for _, top := range []string{"/proc", "/sys", "/dev", "/run", "/tmp", "/cluster"} {
		if dir == top || strings.HasPrefix(dir, top+"/") {
			return true
		}
	}
	return false
}

// reachable are the kinds of file systems that every node can mount by itself.
func reachable() []string {
	return []string{"nfs", "nfs4", "cifs", "smb3", "ceph", "lustre", "beegfs", "afs", "9p", "gfs2", "ocfs2"}
}

// hasCFS reports whether users have a file system of the role at its place.
func hasCFS(mounted []proc.Mount, m cfsd.Mount) bool {
	return slices.ContainsFunc(mounted, func(o proc.Mount) bool {
		return o.Kind == api.KindCFS && o.Source == m.Name() && o.Dir == m.Dir
	})
}

// bound reports whether users have a file system of the role anywhere.
func bound(mounted []proc.Mount, m cfsd.Mount) bool { return len(mountsOf(mounted, m)) > 0 }

// mountsOf returns the mounts of a file system.
func mountsOf(mounted []proc.Mount, m cfsd.Mount) []proc.Mount {
	return slices.DeleteFunc(slices.Clone(mounted), func(o proc.Mount) bool {
		return o.Kind != api.KindCFS || o.Source != m.Name()
	})
}
