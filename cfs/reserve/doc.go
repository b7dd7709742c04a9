// Package reserve fences a shared disk with SCSI-3 (SPC-4, 5.13) or NVMe persistent reservations, through the Linux
// interface described in Documentation/block/pr.rst.
//
// The reservation type is "write exclusive, registrants only", which works on all paths of a multipath device. Only
// the server's machine is registered. Each fencing epoch (tenure) has its own key, and a machine preempts only earlier
// epochs. A machine that was frozen and then continues therefore cannot take the disk back. The disk has a reservation
// holder at all times from its first epoch to its last.
//
//	reserve.go     keys and command sequences
//	multipath.go   the commands for a disk with several paths
//	device.go      the system calls that issue the commands
//
// The package has no goroutines or locks. A command is subject only to the driver's timeout and is attempted up to
// maxTries times.
//
// The package must never remove a key that belongs to another cluster or file system. Callers must never register a
// machine that still has the disk mounted from an earlier epoch, because the stale mount could then write again.
package reserve
