// Package shm implements shmat(2) and shmdt(2) for System V segments across nodes. Package sysv implements the other
// calls.
//
// While only its home node uses a segment, these calls pass through to the kernel. When another node uses the segment,
// its backing file becomes an object of package dsm. A shmat(2) mapping does not support userfaultfd, so attachments
// then become ordinary mappings of that file, even on the home node. fork, exec and exit treat both kinds alike, and
// this package emulates shmdt(2) (calls.go).
//
// The kernel does not count ordinary mappings as attachments. To keep it from destroying a removed segment that is
// still in use, the daemon holds one real attachment, called the anchor. Correct adjusts the result of IPC_STAT by
// counting the mappings on all nodes (home.go).
//
// A segment can move to another node, which is then its home (moves.go).
//
// # Goroutines and locks
//
// Run starts no goroutines. Service.mu is acquired before the lock of package dsm and is not held across calls to
// other nodes.
//
// # Limits
//
// Huge-page segments are not supported. If the last user of a removed segment exits without shmdt(2), destruction is
// delayed by up to sweepTime, unless a process queries the segment. A removed segment is destroyed early if the daemon
// is killed. fork and exit do not update shm_lpid or the timestamps of a segment backed by a dsm object.
//
// The package must never allow a mapping that the home node's kernel would refuse, or delay a call on a segment that
// no other node has used.
package shm
