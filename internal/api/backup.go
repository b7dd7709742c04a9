package api

import (
	"time"

	"ssi/internal/id"
)

// MethodSnapshot takes one: SnapshotParams → Snapshot; root. It upgrades, and the caller pulls the archive without its
// checksum (package backup/pull).
const MethodSnapshot = "ssi.backup.Snapshot"

// SnapshotParams says what belongs to a snapshot beside the registry and a root by CFS.
type SnapshotParams struct {
	RegistryOnly bool     `json:"registry_only,omitempty"`
	Disks        []string `json:"disks,omitempty"` // by their directories
	AllDisks     bool     `json:"all_disks,omitempty"`
	Exclude      []string `json:"exclude,omitempty"` // patterns of absolute paths
}

// Snapshot is the manifest of one.
type Snapshot struct {
	Format  int       `json:"format"`
	Version string    `json:"version"` // of ssi
	Time    time.Time `json:"time"`

	Cluster string  `json:"cluster"` // its name
	ID      string  `json:"id"`
	Profile string  `json:"profile"`
	Node    id.Node `json:"node"` // the first one, whose ssi.toml names the root
	Addr    string  `json:"addr"` // of that

	Revision uint64   `json:"revision"`           // of the registry
	Dirs     []string `json:"dirs"`               // of the file systems that it has; none: only the registry
	LeftOut  []string `json:"left_out,omitempty"` // of those by CFS that it has not
	Exclude  []string `json:"exclude,omitempty"`
}
