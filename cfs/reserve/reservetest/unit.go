// Package reservetest simulates disks with persistent reservations for tests.
//
// A Unit models the reservation rules; the tests of package reserve compare it with the kernel's SCSI target. An Array
// enforces the rules on a disk image. Each machine gets a separate loop device for the image, and so has its own cache
// and superblock, like a real machine.
//
// An Array has one goroutine for its file system and one per socket; Close waits for them. Array.mu is a leaf lock,
// held while writing to the image.
//
// An Array must never execute a machine's write after the command that fenced that machine.
package reservetest

import (
	"maps"

	"ssi/cfs/reserve"
)

// Unit is the reservations of a logical unit, whose machines have numbers from 1 on. The zero value has none.
type Unit struct {
	keys   map[int]uint64
	holder int
}

// Writes reports whether a machine may.
func (u *Unit) Writes(machine int) bool { return u.holder == 0 || u.keys[machine] != 0 }

// Holder is the machine that has reserved it, or 0.
func (u *Unit) Holder() int { return u.holder }

// Key is that of a machine, or 0.
func (u *Unit) Key(machine int) uint64 { return u.keys[machine] }

// Registered is how many machines are.
func (u *Unit) Registered() int { return len(u.keys) }

// Do carries out a command of a machine: SPC-4, 5.13.7 to 5.13.11.
func (u *Unit) Do(machine int, c reserve.Command) error {
	own := u.keys[machine]
	switch {
	case c.Op == reserve.Replace, c.Op == reserve.Register && c.Old == own:
		u.register(machine, c.Key)
	case c.Op == reserve.Register, own == 0, own != c.Key:
		return reserve.ErrConflict
	case c.Op == reserve.Preempt:
		return u.preempt(machine, c.Old)
	case c.Op == reserve.Release:
		if u.holder == machine {
			u.holder = 0
		}
	case u.holder != 0 && u.holder != machine:
		return reserve.ErrConflict
	default:
		u.holder = machine
	}
	return nil
}

func (u *Unit) register(machine int, key uint64) {
	if u.keys == nil {
		u.keys = map[int]uint64{}
	}
	if u.keys[machine] = key; key == 0 {
		delete(u.keys, machine)
	}
	if key == 0 && u.holder == machine {
		u.holder = 0
	}
}

func (u *Unit) preempt(machine int, key uint64) error {
	before := len(u.keys)
	if u.holder != 0 && u.keys[u.holder] == key {
		u.holder = machine
	}
	if maps.DeleteFunc(u.keys, func(m int, k uint64) bool { return k == key && m != machine }); len(u.keys) == before {
		return reserve.ErrConflict
	}
	return nil
}
