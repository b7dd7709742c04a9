// Package storage decides which node serves a disk that several nodes can reach, and mounts the disk there. A disk
// changes servers on request (a move), when its server shuts down (a handover), or when its server dies (a takeover).
// A server whose disk is lost or hangs (stall.go) asks another node for a takeover.
// A takeover needs a backend that can fence the old server: a disk with persistent reservations, or a DRBD mirror.
// Each period of ownership is a fencing epoch, whose number is api.SharedDisk.Tenure.
//
// Manager connects these types:
//
//   - moveRequester validates a move with each node's moveChecker, and records it in the registry.
//   - mover is the state machine for moves and takeovers. moveRunner drives it, and diskHost does its I/O.
//   - sharedBackend and mirrorBackend fence. mirrorSet maintains the mirror records and this node's legs.
//   - shutdown hands over and releases disks when the machine shuts down.
//   - rootCreator copies the first machine's root to a disk with a [[storage]] table.
//   - rootLogin keeps the servers of that disk logged in to its iSCSI target.
//
// # Goroutines and locks
//
// RunMoves runs one mover per disk and a watcher for each of its steps, a goroutine that reports moved servers to the
// cfs daemon, one that watches the served disks, and one that waits for a shutdown. RunMirrors runs two goroutines per
// leg, one of which watches its disk. RunLogin runs one that supervises iscsid. All wait for their goroutines, except
// for the reads of a hung disk (deviceSearch and package stall).
//
// Each leg has a lock, and writeMu serializes registry writes; no goroutine holds two of these. problems.mu,
// pathWatch.mu and deviceSearch.mu are leaf locks.
//
// # Limits
//
// There are at most maxMirrors mirrors. A move waits releaseTimeout for the kernel to release the disk, and
// targetTimeout for the target node.
//
// The package must never mount a disk that another machine may have mounted and can write to.
package storage
