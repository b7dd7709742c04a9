// Package blockdev finds out from sysfs what a block device is built on: its disk, its WWID and its paths. It decides
// whether a reservation of that disk would affect other devices, and whether multipathd is about to claim it.
//
// The package has no state or goroutines. It must never read from a disk, which might hang.
package blockdev
