// Package shm is shmat(2) and shmdt(2) for the segments of all nodes; package sysv has the other calls.
//
// A segment that only its home uses is its kernel's: the calls go on. For other nodes the file behind it becomes an
// object of package dsm. A mapping of shmat(2) takes no userfaultfd, so attachments are then plain mappings of that
// file, at home too; fork, exec and exit treat them alike, and shmdt(2) is done for them here (calls.go).
//
// The kernel does not count those. So that it does not destroy a segment that was removed and is still attached, this
// process attaches it once for them all: the anchor. What IPC_STAT says is put right by Correct, which counts the
// mappings on all nodes (home.go).
//
// # Goroutines and locks
//
// Run has none but its own. Service.mu comes before the lock of package dsm, and is not held while another node is
// asked.
//
// # Limits
//
// No segments of huge pages. A segment that was removed goes up to sweepTime late if its last user ends without
// shmdt(2), unless somebody asks for it, and early if the role is killed. fork and exit do not change shm_lpid and the
// times of a segment that has an object.
//
// It must never let a process map what the home's kernel would refuse it, or hold up a call about a segment that no
// other node has used.
package shm
