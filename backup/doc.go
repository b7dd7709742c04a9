// Package backup takes snapshots of a cluster and reads them: its registry and its file systems by CFS, all as of one
// point in time. A snapshot is an archive (package pax) with these members, in this order:
//
//	manifest.json   api.Snapshot
//	registry.json   the keys but the secret ones, one a line
//	root/...        the files as users see them, one file system after the other
//	sha256          the checksum of all bytes before its header
//
// The node daemon (Source) has the servers of CFS hold their changes, reads the registry meanwhile, and then passes
// their files on. The command (Save) adds the checksum; it may itself live in CFS, so no server ever waits for it with
// changes held.
//
// What is restored is a new cluster with a new CA, to which no machine of the old one belongs. Of the keys of ssi it
// gets only what operators have decided (lasts).
//
// Each call of Source has a goroutine that watches the servers and one of pull.Sender, and waits for both. There is no
// lock. Limits: beginTime, stallTime, maxManifest, maxRegistry.
//
// It must never put a secret of the cluster into a snapshot, nor call one good before its checksum is.
package backup
