package rpc

// Features is a set of protocol extensions. A connection uses those that both of its ends support.
//
// The client offers its set in Request.Mode of Hello, and the server returns the common set in Entry.Next of the root.
// Releases without extensions send zero in both fields and ignore them.
type Features uint32

// Leases means that the client limits its caches and locks to its node's membership lease, and that the server evicts
// it only after that lease has ended.
const Leases Features = 1 << 0

// LocalLocks lets a client grant the locks on a file while it holds the write token and no other node has the file
// open. It must have learned the latter on the current connection. It reports each such lock with a SetLock that has
// the flag Granted.
const LocalLocks Features = 1 << 7

// Supported is the set that this build implements.
const Supported = Leases | Sharing | Losses | Trimming | LocalLocks

// Has reports whether f contains all of want.
func (f Features) Has(want Features) bool { return f&want == want }
