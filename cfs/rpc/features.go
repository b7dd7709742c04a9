package rpc

// Features is a set of protocol extensions. A connection uses those that both of its ends support.
//
// The client offers its set in Request.Mode of Hello, and the server returns the common set in Entry.Next of the root.
// Releases without extensions send zero in both fields and ignore them.
type Features uint32

// Supported is the set that this build implements.
const Supported Features = 0

// Has reports whether f contains all of want.
func (f Features) Has(want Features) bool { return f&want == want }
