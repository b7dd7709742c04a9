// Package registry is the cluster's replicated configuration store: keys with revisions, leases and watches. It
// corresponds to OpenSSI's clreg.
//
// # Store
//
// A Store is a deterministic state machine. The consensus core feeds it the same commands in the same order on every
// node, so all nodes pass through the same states. It has no clock, goroutines or locks, and is owned by one
// goroutine. All reads use a View, an immutable snapshot that is taken in constant time and is safe for concurrent
// use.
//
// Each command that changes the state gets the next revision number, so all changes in a transaction share one
// revision. A command that fails or changes nothing gets none. An Entry records the revision that created it, the
// revision that last changed it, and a change count (1 after creation).
//
// # Keys
//
// A key is a path such as "/a/b". It has a leading slash, no trailing slash and no empty, "." or ".." segment, and
// consists of at most MaxKey bytes of printable UTF-8. The prefix "/a" matches /a and all keys below it, "/a/"
// matches only the keys below it, and "" and "/" match every key. /sys and the keys below it are reserved for ssi:
// only a command with the system flag can change them.
//
// # Leases
//
// A key attached to a lease is deleted with the lease. The state records a lease's duration and renewal count, but
// no timestamps. The leader tracks renewals with a LeaseClock and proposes LeaseExpire, which is rejected if the
// lease was renewed in the meantime.
//
// # Watches
//
// A View holds the most recent changes, limited by MaxEvents and MaxEventBytes. A watcher lists the keys and then
// follows the events after the listed revision. If those events have been discarded, the watcher gets errno.Stale
// and lists again. A Hub delivers events through bounded queues, and disconnects a slow subscriber with the same
// error. Only the Hub uses locks (Hub.mu, then Watch.mu); it starts no goroutines.
//
// # Limits
//
// See the constants in limits.go. A command that exceeds a limit fails with errno.Full or errno.Invalid and changes
// nothing. Applying a command must never panic on any input, or depend on anything but the state and the command.
package registry
