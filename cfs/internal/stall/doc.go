// Package stall detects block devices that have requests and complete none of them.
//
// Watch runs at most one goroutine, which probes the disk. There are no locks.
//
// The package must never write to a disk, or report a disk that is only slow.
package stall
