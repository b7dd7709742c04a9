package mounts

import (
	"bytes"
	"io"
	"os"
	"slices"
	"strings"

	"ssi/cfs/cfsd"
	"ssi/internal/api"
	"ssi/internal/proc"
)

// Table is an open mountinfo file.
type Table struct {
	*os.File
	last *parsedTable
}

// parsedTable is the result of the last read. Parsing an unchanged table was most of an idle node daemon's garbage.
type parsedTable struct {
	buffer bytes.Buffer
	text   string
	mounts []proc.Mount
}

// Mounts returns the current mounts. The caller must not change their options. Calls must not overlap.
func (t Table) Mounts() ([]proc.Mount, error) {
	if _, err := t.Seek(0, io.SeekStart); err != nil {
		return nil, err
	}
	p := t.last
	p.buffer.Reset()
	_, err := p.buffer.ReadFrom(t.File)
	if text := p.buffer.Bytes(); string(text) != p.text { // the comparison makes no copy
		p.text = string(text)
		p.mounts = proc.Mounts(p.text)
	}
	return slices.Clone(p.mounts), err
}

// Root returns the mount that is visible at /.
func Root(mounted []proc.Mount) proc.Mount { return Top(mounted, "/") }

// Top returns the mount that is visible at dir, or the zero value if dir is not a mount point.
func Top(mounted []proc.Mount, dir string) proc.Mount {
	for _, m := range mounted {
		if m.Dir == dir && !slices.ContainsFunc(mounted, func(o proc.Mount) bool {
			return o.Dir == dir && o.Parent == m.ID && o.ID != m.ID
		}) {
			return m
		}
	}
	return proc.Mount{}
}

// Children returns the mount points directly inside a mount, except those hidden by another.
func Children(mounted []proc.Mount, of proc.Mount) (dirs []string) {
	for _, m := range mounted {
		if m.Parent == of.ID && m.Dir != of.Dir && !slices.ContainsFunc(dirs, AtOrAbove(m.Dir)) {
			dirs = append(slices.DeleteFunc(dirs, func(d string) bool { return AtOrAbove(d)(m.Dir) }), m.Dir)
		}
	}
	return dirs
}

// descendants returns all mounts inside a mount, in an order in which each can be unmounted by its path.
func descendants(mounted []proc.Mount, of proc.Mount) (all []proc.Mount) {
	var children []proc.Mount
	for _, m := range mounted {
		if m.Parent == of.ID && m.ID != of.ID {
			children = append(children, m)
		}
	}
	slices.SortFunc(children, func(a, b proc.Mount) int { return strings.Compare(a.Dir, b.Dir) }) // hidden ones last
	for _, m := range children {
		all = append(append(all, descendants(mounted, m)...), m)
	}
	return all
}

// mountTree returns the descendants of the top mount at dir, and then that mount. It ignores gates.
func mountTree(mounted []proc.Mount, dir string) []proc.Mount {
	mounted = slices.DeleteFunc(slices.Clone(mounted), isGate)
	top := Top(mounted, dir)
	return append(descendants(mounted, top), top)
}

// AtOrAbove returns a predicate that matches path and its ancestors.
func AtOrAbove(path string) func(string) bool {
	return func(dir string) bool { return strings.HasPrefix(path+"/", dir+"/") }
}

// DiskDirs returns the mount points of the local disks that can be exported, excluding the root.
func DiskDirs(all []proc.Mount) []string {
	var dirs []string
	for _, m := range all {
		// A bind mount of a subdirectory is not a disk of its own.
		subtree := m.Root != "/" && !slices.Contains(m.Options, "subvol="+m.Root)
		if strings.HasPrefix(m.Source, "/dev/") && !slices.Contains(networkTypes(), m.Kind) && m.Dir != "/" &&
			!subtree && !isPerNodeDir(m.Dir) && !strings.HasPrefix(m.Dir, NodesDir+"/") &&
			!slices.Contains(dirs, m.Dir) {
			dirs = append(dirs, m.Dir)
		}
	}
	return dirs
}

// isPerNodeDir reports whether dir is in a directory tree that is never shared between nodes.
func isPerNodeDir(dir string) bool {
	for _, top := range []string{"/proc", "/sys", "/dev", "/run", "/tmp", "/cluster"} {
		if dir == top || strings.HasPrefix(dir, top+"/") {
			return true
		}
	}
	return false
}

// networkTypes returns the file system types that every node can mount directly.
func networkTypes() []string {
	return []string{"nfs", "nfs4", "cifs", "smb3", "ceph", "lustre", "beegfs", "afs", "9p", "gfs2", "ocfs2"}
}

// HasCFS reports whether the CFS file system m is mounted at m.Dir.
func HasCFS(mounted []proc.Mount, m cfsd.Mount) bool {
	return slices.ContainsFunc(mounted, func(o proc.Mount) bool {
		return o.Kind == api.KindCFS && o.Source == m.Name() && o.Dir == m.Dir
	})
}

// mountedAnywhere reports whether the CFS file system m is mounted at any directory.
func mountedAnywhere(mounted []proc.Mount, m cfsd.Mount) bool { return len(mountsOf(mounted, m)) > 0 }

// mountsOf returns the mounts of a file system.
func mountsOf(mounted []proc.Mount, m cfsd.Mount) []proc.Mount {
	return slices.DeleteFunc(slices.Clone(mounted), func(o proc.Mount) bool {
		return o.Kind != api.KindCFS || o.Source != m.Name()
	})
}
