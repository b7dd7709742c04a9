// Package catalog reads and writes the registry records that describe the cluster's file systems: the location of the
// shared root (api.KeyRoot), which includes the [[storage]] tables, and the list of clusterwide mounts
// (api.KeyMounts). Nodes of different versions share these records, so their JSON encoding must not change.
//
// The package has no goroutines or locks. A root has at most MaxHosts addresses, the list has at most maxMounts
// entries, and a write takes at most Timeout.
package catalog
