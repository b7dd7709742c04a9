// Package raftlog stores a voter's log, hard state and snapshots on disk, for go.etcd.io/raft.
//
// # Files
//
//	DIR/lock          locked (flock) by the process that uses the log; contains its PID
//	DIR/new.tmp/      a log being created; ignored
//	DIR/r-RECOVERY/   the log; if there are two, the higher number is used
//	  identity        the log's owner, as text with a checksum
//	  log-SEQ         segments
//	  snap-INDEX      the last two snapshots
//	  reserve         1 MiB to release when the disk is full
//	  *.tmp*          files being created; ignored
//
// A file or directory gets its final name only when it is complete and durable: it is created under a temporary
// name, synced and renamed, and then its parent is synced.
//
// # Segments
//
// A segment is preallocated at a fixed size. It consists of 512-byte blocks, the unit that disks write atomically.
// Block 0 is the header. It is followed by groups, each holding the records of one Save in one or more blocks. Each
// block carries a CRC-32C, its group number, its position in the group, and a chained CRC-32C over all earlier
// groups. A group takes one write and one fdatasync, which must succeed before the next group is written. Only the
// last group can therefore be incomplete, and no block is written twice. A segment's first group repeats the hard
// state and lists the snapshots; its final group records that another segment follows.
//
// This layout distinguishes a crash from corruption. After a crash, each block of the last group is either intact or
// still zero; an incomplete group was never acknowledged and is removed. Anything else (a block that is neither, an
// incomplete earlier group, a missing or truncated file) is corruption, and Open returns a *DamagedError. One fault
// is indistinguishable from a crash: a disk that zeroes whole blocks at the very end of the log after reporting them
// durable.
//
// A snapshot is valid only if the log lists it with its checksum. If the newest snapshot is unreadable, the previous
// snapshot and the log after it are used, if present, and nothing is lost. Segments are deleted once the older of
// the two snapshots covers them.
//
// # Durability
//
// Once Save returns nil, its entries, term and vote survive a power failure. A change to the commit index alone is
// kept in memory and written with the next group. If the disk is full, Save changes nothing and a later call may
// succeed. After any other failure, and always after a failed sync, all operations fail until the log is reopened:
// the disk contents are unknown, and a second sync would falsely report success.
//
// # Goroutines and locks
//
// The package starts no goroutines. Save and TakeSnapshot may run concurrently. The lock order is Log.snapMu,
// Log.mu, storage.mu. TakeSnapshot writes the snapshot without holding Log.mu, so it does not block Save.
//
// # Limits
//
// One Save has at most MaxSave bytes, and a snapshot MaxSnapshot bytes. Entries since the last Compact are also held
// in memory.
//
// The package must never create an empty log if a log existed before.
package raftlog
