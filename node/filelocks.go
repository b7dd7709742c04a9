package node

import "ssi/vproc/locktab"

// lockSources returns the daemons that manage file locks.
func (n *role) lockSources() []locktab.Source { return []locktab.Source{n.files.FileLocks} }

// sharedMounts returns the mount points of the file systems that ssi shares between nodes.
func (n *role) sharedMounts() []string {
	dirs := []string{"/dev/shm"}
	for _, m := range n.files.Plan().Mounts {
		dirs = append(dirs, m.Dir)
	}
	return dirs
}
