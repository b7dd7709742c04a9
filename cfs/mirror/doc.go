// Package mirror decides what a node does with its leg of a mirror of two disks. DRBD copies the data; a record in the
// registry, api.Mirror, says who is the primary and whose leg is outdated. These rules exclude a split brain:
//
//   - A primary that loses its peer is suspended by the kernel. It resumes, and a secondary is promoted without its
//     peer, only right after a write of its own that calls the peer outdated.
//   - An outdated leg is not promoted. The primary lifts the mark when it has seen both legs in sync, later than the
//     record that it replaces.
//   - A secondary begins to connect only right after a write of its own in which it is outdated. A suspended primary
//     of DRBD 8.4 acknowledges what is pending when it meets a peer that has restarted.
//
// DRBD goes on unasked in two cases, which the next step records: a disk fails, or a secondary that shuts down marks
// its own disk as outdated. Neither is UpToDate then, and so not promoted.
//
// Each write compares and swaps, so it also defeats all earlier ones that are still on their way. Who is alive only
// decides when something is tried.
//
// It is a pure core: Machine has the clock, the registry and the kernel. A Leg remembers nothing that the next daemon
// needs. No goroutines and no locks; one caller at a time.
package mirror
