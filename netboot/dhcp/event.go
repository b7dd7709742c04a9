package dhcp

import (
	"fmt"
	"net/netip"
	"time"
)

// Kind is what an event is about.
type Kind int

// The kinds.
const (
	OtherServer  Kind = iota // Addr gives addresses on the same wire, too
	Declined                 // a machine found that Addr is in use by another one
	FixedTaken               // Addr, the fixed address of MAC, is not free: it gets another one
	RangeFull                // no address for MAC, which may boot
	GuestsFull               // no address for MAC, which may not boot
	GuestFlood               // more requests of machines that may not boot than GuestRate
	NoLoader                 // MAC may boot, but nothing fits its firmware
	StoreFailed              // leases could not be committed: nobody gets an address
	SendFailed               // an answer could not be sent
	SearchFailed             // other servers could not be searched for
)

// Event is something that an operator may want to know. The same one (kind,
// address) comes once a minute at most.
type Event struct {
	Kind Kind
	Addr netip.Addr // if the kind has one
	MAC  MAC        // if the kind has one
	Err  error      // cause, or nil
}

// String is the event in a line: what, where, why, what to do.
func (e Event) String() string {
	at := ""
	if e.MAC != (MAC{}) { // of a server that a machine only named, it is not known
		at = fmt.Sprintf(" at %v", e.MAC)
	}
	switch e.Kind {
	case OtherServer:
		return fmt.Sprintf("dhcp: another DHCP server, %v%s, answers on this network: "+
			"turn one of them off, or use the mode proxy", e.Addr, at)
	case Declined:
		return fmt.Sprintf("dhcp: machine %v found address %v in use by another machine: "+
			"it will not be offered for %v; look for a machine that is configured with it", e.MAC, e.Addr, Quarantine)
	case FixedTaken:
		return fmt.Sprintf("dhcp: machine %v gets a different address because another machine still uses %v: "+
			"free that address, then restart the machine", e.MAC, e.Addr)
	case RangeFull:
		return fmt.Sprintf("dhcp: no address for machine %v: every address of the range is in use; enlarge it", e.MAC)
	case GuestsFull:
		return fmt.Sprintf("dhcp: no address for machine %v, which is not approved: "+
			"every address for such machines is in use", e.MAC)
	case GuestFlood:
		return fmt.Sprintf("dhcp: rate-limiting requests from unapproved machines; the last was from %v", e.MAC)
	case NoLoader:
		return fmt.Sprintf("dhcp: machine %v may boot, but there is no loader for it: %v", e.MAC, e.Err)
	case StoreFailed:
		return fmt.Sprintf("dhcp: no address assigned, because the lease cannot be stored: %v", e.Err)
	case SendFailed:
		return fmt.Sprintf("dhcp: answer to machine %v: %v", e.MAC, e.Err)
	case SearchFailed:
		return fmt.Sprintf("dhcp: search for other DHCP servers: %v", e.Err)
	}
	return "dhcp: unknown event"
}

const (
	eventEvery = time.Minute
	maxEvents  = 128 // remembered; more are not reported
)

// eventKey is what tells one event from another: each is reported once in eventEvery.
type eventKey struct {
	kind Kind
	addr netip.Addr
}
