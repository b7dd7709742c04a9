// Package reserve fences a disk that several machines reach, by the persistent reservations of SCSI-3 (SPC-4, 5.13)
// and NVMe, as Linux offers them (Documentation/block/pr.rst).
//
// The type is "write exclusive, registrants only", which works on all paths of a multipath device, and one machine is
// registered: the server. Each tenure of a server has a key of its own, and a machine takes the disk from earlier
// tenures only. So one that has stood still, and goes on, cannot take it back. From its first tenure to its last the
// disk is never without a holder.
//
//	reserve.go   keys, and the sequences of commands
//	device.go    the commands as system calls
//
// There are no goroutines and no locks. A command takes as long as the driver lets it, and is tried maxTries times.
//
// It must never remove a key that is not of the same cluster and file system. Its callers must never register a
// machine that has the disk mounted from an earlier tenure: that could write again.
package reserve
