// Package drbd controls a device of the kernel's DRBD 8.4 driver without configuration files. Package mirror makes all
// policy decisions.
//
// A Device uses protocol C, metadata at the end of its disk, and the fencing policy resource-and-stonith with a helper
// that does no fencing. A primary that loses its peer therefore suspends all I/O until Resume or Abort, and only
// PromoteAlone promotes a secondary without its peer.
//
// Commands use drbdsetup(8) and drbdmeta(8). Connect is the exception, because drbdsetup takes the secret as an
// argument, which every user could read. All state is in the kernel and on the disk, and outlives the caller.
//
// The package has no goroutines. Barrier.mu is held across disk I/O. A Device is not safe for concurrent use. Each
// command times out after commandTime.
package drbd
