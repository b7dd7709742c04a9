// Package mirror decides what a node does with its leg of a two-disk mirror. DRBD replicates the data. A registry
// record, api.Mirror, names the primary and any outdated leg. These rules prevent split brain:
//
//   - The kernel suspends a primary that loses its peer. A node resumes as primary, or is promoted without its peer,
//     only immediately after it has written a record that marks the peer outdated.
//   - An outdated leg is never promoted. The primary clears the mark only if it has seen both legs in sync more
//     recently than the record that it replaces.
//   - A secondary starts to connect only immediately after it has written a record that marks its own leg outdated.
//     This is necessary because a suspended DRBD 8.4 primary acknowledges pending writes when it connects to a
//     restarted peer.
//
// DRBD continues on its own in two cases, which the next step records: a disk fails, or a secondary marks its own disk
// outdated while shutting down. In both cases the disk is not UpToDate and so is not promoted. A failed disk may work
// again after a power cut, so the file server acknowledges nothing until the failure is recorded; see Replicated.
//
// A leg whose disk hangs sends no commands to DRBD. Abandon marks it as failed, and the peer then disconnects and
// continues by the rules above. The leg clears the mark when its disk responds.
//
// Every registry write is a compare-and-swap, so it also invalidates earlier writes still in flight. Node liveness
// affects only when an action is attempted.
//
// The package contains only decision logic; Machine provides the clock, the registry and the kernel. A Leg has no
// state that a restarted daemon needs. There are no goroutines or locks, and the caller serialises calls.
package mirror
