package image

import "slices"

// hasNewerState reports whether the process has state that readers before version 5 would lose. The login UID and the
// session keyring do not count, because every process of a login has them.
func (p *Process) hasNewerState() bool {
	return p.VdsoCopy != 0 || p.usesKeys() || p.FutureLocks != 0 || p.EndedDirectory ||
		slices.ContainsFunc(p.Inodes, func(in *Inode) bool { return len(in.Removed) > 0 || in.Shared }) ||
		p.Padding != 0 || slices.ContainsFunc(p.Threads, func(t *Thread) bool {
		return t.Policy != nil || len(t.Modes) > 0 || t.Credentials != nil || t.hasOwnTables()
	}) ||
		slices.ContainsFunc(p.Areas, func(a *Area) bool {
			return a.Policy != nil || a.Lock != nil || a.LockedAs != nil || a.isAIO()
		}) ||
		slices.ContainsFunc(p.Files, func(f *File) bool {
			return f.Owner != nil || len(f.Renumbered) > 0 || len(f.Events) > 0 || f.Kind == kindEnded || f.isUring()
		})
}
