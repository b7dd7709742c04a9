// Package backup creates and reads cluster snapshots: the registry and the CFS file systems at a single point in
// time. A snapshot is an archive (package pax) with these members, in order:
//
//	manifest.json   api.Snapshot
//	registry.json   all non-secret keys, one per line
//	root/...        the files as users see them, one file system after another
//	sha256          the checksum of all bytes before this member's header
//
// The node daemon (Source) asks the CFS servers to block changes, reads the registry while they do, and then
// forwards their files. The command (Save) appends the checksum. The command may itself run from CFS, so a server
// never waits for it while changes are blocked.
//
// A restore creates a new cluster with a new CA and none of the old cluster's members. Of ssi's own keys, only
// operator settings are restored (key.lasts).
//
// Each call to Source starts a goroutine that monitors the servers and another for pull.Sender, and waits for both.
// There are no locks. Limits: beginTime, stallTime, maxManifest, maxRegistry.
//
// The package must never put a cluster secret in a snapshot, or report a snapshot as valid before verifying its
// checksum.
package backup
