package sysv

import (
	"fmt"
	"math"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// A deputy has a user's ID only during a call, so that tools like pkill -u do not find it. The changes of that ID are
// among the orders of the call, because waking the deputy costs more than they do.

// unchanged is the argument of setresuid(2) that keeps an ID.
const unchanged = math.MaxUint32

// resting returns the credentials that a deputy has between the calls of who.
func resting(who sys.Identity) sys.Identity {
	if who.EUID != 0 && who.EUID != unchanged { // become refuses the latter
		who.EUID, who.Caps = 0, math.MaxUint64
	}
	return who
}

// capset returns an order that sets the effective capabilities, as far as they are permitted.
func (d *deputy) capset(put func(any) uint64, effective uint64) sys.Order {
	effective &= d.permitted
	sets := []uint32{uint32(effective), uint32(d.permitted), 0, uint32(effective >> 32), uint32(d.permitted >> 32), 0}
	return order(unix.SYS_CAPSET, put([]uint32{unix.LINUX_CAPABILITY_VERSION_3, 0}), put(sets))
}

// become gives the process the effective credentials of who.
func (d *deputy) become(who sys.Identity) error {
	const maxGroups = 1 << 16
	if is := d.who; is != nil && is.EUID == who.EUID && is.EGID == who.EGID && is.Caps == who.Caps &&
		slices.Equal(is.Groups, who.Groups) {
		return nil
	}
	if who.EUID == unchanged || who.EGID == unchanged || len(who.Groups) > maxGroups {
		return errRequest
	}
	put := d.arguments()
	d.who, d.permitted = nil, sys.PermittedCaps()
	if err := d.execute(d.capset(put, d.permitted),
		order(unix.SYS_SETGROUPS, uint64(len(who.Groups)), put(who.Groups)),
		order(unix.SYS_SETRESGID, 0, uint64(who.EGID), 0), order(unix.SYS_SETRESUID, noUser, uint64(who.EUID), 0),
		d.capset(put, who.Caps)); err != nil {
		return fmt.Errorf("assume the identity of user %d: %w", who.EUID, err)
	}
	d.who = &who
	return nil
}

// as returns the orders that execute call with the credentials of who, and the position of call among them. The
// process must have become resting(who).
func (d *deputy) as(who sys.Identity, call sys.Order) (orders []sys.Order, position int) {
	if who.EUID == 0 {
		return []sys.Order{call}, 0
	}
	put := d.argumentsAt(offCaps)
	return []sys.Order{order(unix.SYS_SETRESUID, unchanged, uint64(who.EUID), unchanged), d.capset(put, who.Caps),
		call, order(unix.SYS_SETRESUID, unchanged, 0, unchanged), d.capset(put, d.permitted)}, 2
}

// checkRests forgets the credentials of the process unless the orders of as have restored them.
func (d *deputy) checkRests() {
	if position := int(d.get(fieldPosition)); position != 0 {
		if _, e, ran := d.arena.Result(position + 2); !ran || e != 0 {
			d.who = nil
		}
	}
}

// dropUser gives up the credentials that an earlier daemon has left.
func (d *deputy) dropUser() {
	if !d.dead() {
		_ = d.become(sys.Identity{}) // the next call reports a failure
	}
}
