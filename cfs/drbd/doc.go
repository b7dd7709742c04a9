// Package drbd drives a device of the kernel's DRBD 8.4 without configuration files. It decides nothing: package
// mirror does.
//
// A Device has protocol C, its metadata at the end of its disk, and the fencing policy resource-and-stonith with a
// helper that fences nobody. So a primary that loses its peer suspends all I/O until Resume or Abort, and a secondary
// without its peer is promoted by PromoteAlone only.
//
// Commands go by drbdsetup(8) and drbdmeta(8), but for Connect: drbdsetup takes the secret as an argument, which every
// user could read. All state is in the kernel and on the disk, and outlives the caller.
//
// No goroutines and no locks; one caller at a time for a Device. Limits: each command has commandTime.
package drbd
