package cfs

import (
	"log/slog"

	"ssi/cfs/cfsd"
	"ssi/cfs/internal/catalog"
	"ssi/cfs/internal/supervise"
	"ssi/cfs/mounts"
	"ssi/cfs/storage"
	"ssi/cluster"
	"ssi/internal/config"
	"ssi/internal/id"
)

// This file re-exports the parts of the subpackages that belong to the interface of package cfs.

// These constants are documented in package mounts.
const (
	OwnDir       = mounts.OwnDir
	FstabRole    = mounts.FstabRole
	ModprobeRole = mounts.ModprobeRole
)

type (
	// Place is the registry record that says where the shared root is.
	Place = catalog.Location
	// Leases ties CFS sessions to the cluster's membership.
	Leases = supervise.Leases
)

// NewLeases returns the Leases of a node and registers their method with its transport.
func NewLeases(c *cluster.Cluster, daemon *cfsd.Control, log *slog.Logger) *Leases {
	return supervise.NewLeases(c, daemon, log)
}

// Counters returns the contents of /proc/cluster/cfs.
func Counters(daemon *cfsd.Control) []byte { return supervise.Counters(daemon) }

// StorageNeeds calls [storage.Needs].
func StorageNeeds(tables []config.Storage) (modules, programs []string) { return storage.Needs(tables) }

// Rooted calls [mounts.Rooted].
func Rooted() (services, rooted bool) { return mounts.Rooted() }

// BareDirs calls [mounts.BareDirs].
func BareDirs(stateDir string) []string { return mounts.BareDirs(stateDir) }

// PlaceAll calls [mounts.MountLocalPaths].
func PlaceAll(dir string, n id.Node, own string, extra ...string) error {
	return mounts.MountLocalPaths(dir, n, own, extra...)
}

// TmpDir is [mounts.TmpDir].
const TmpDir = mounts.TmpDir

// MakeLocal calls [mounts.MakeLocal].
func MakeLocal(path string) error { return mounts.MakeLocal(path) }

// MakeGlobal calls [mounts.MakeGlobal].
func MakeGlobal(path string) error { return mounts.MakeGlobal(path) }

// ShareLogs calls [mounts.ShareLogs].
func ShareLogs() error { return mounts.ShareLogs() }

// EnterUsers calls [mounts.EnterUsers].
func EnterUsers() error { return mounts.EnterUsers() }

// RunFstab calls [mounts.RunFstab].
func RunFstab() error { return mounts.RunFstab() }
