package reserve

import (
	"errors"
	"fmt"
	"hash/crc32"
	"math"
)

var (
	// ErrConflict is the status RESERVATION CONFLICT.
	ErrConflict = errors.New("reservation conflict")
	// ErrUnsupported says that a disk or its driver has no reservations.
	ErrUnsupported = errors.New("the disk has no persistent reservations")
	// ErrNoAbort says that they are too weak: PREEMPT alone lets writes land that a dead server has under way.
	ErrNoAbort = errors.New("the disk lacks PREEMPT AND ABORT, so a dead server's writes could land after a takeover")
	// ErrHeld says that the holder is no earlier tenure.
	ErrHeld = errors.New("another machine has reserved the disk")
	// ErrUselessPath says that the disk rejects the writes of a path that is registered.
	ErrUselessPath = errors.New("the disk rejects a registered path; " +
		"with the iSCSI target of Linux, use one portal of each portal group")
)

// Op is a service action of PERSISTENT RESERVE OUT.
type Op uint8

// Those that are needed.
const (
	Register Op = iota // this machine has Key instead of Old; 0 is none
	Replace            // REGISTER AND IGNORE EXISTING KEY
	Reserve
	Preempt // AND ABORT: who has Old loses that, the reservation and what it has under way
	Release // does nothing unless this path is the holder
)

// Command is one of them, from the machine that has, or is to have, Key.
type Command struct {
	Op       Op
	Key, Old uint64
}

// Disk is one as a machine reaches it.
type Disk interface{ Do(Command) error }

// Keys is those of one file system in one cluster.
type Keys uint64

// KeysOf names them by the ID of the cluster and the UUID of the file system.
func KeysOf(cluster, uuid string) Keys {
	return Keys(crc32.ChecksumIEEE([]byte(cluster+" "+uuid))) << 32
}

// Of is the key of a tenure, of which the first is 1.
func (k Keys) Of(tenure uint32) uint64 { return uint64(k) | uint64(tenure) }

// Claim reserves a disk for the first tenure, and may be repeated. It leaves alone what another program of this
// machine has registered.
func (k Keys) Claim(d Disk) error {
	key := k.Of(1)
	err := d.Do(Command{Op: Register, Key: key})
	if errors.Is(err, ErrConflict) {
		err = d.Do(Command{Op: Register, Key: key, Old: key})
	}
	if errors.Is(err, ErrConflict) {
		return fmt.Errorf("this machine is registered with another key: %w", ErrHeld)
	} else if err != nil {
		return fmt.Errorf("register: %w", err)
	}
	// Nobody has this key: a disk that cannot preempt shows that now, and not when its server has died.
	if err := d.Do(Command{Op: Preempt, Key: key, Old: k.Of(math.MaxUint32)}); errors.Is(err, ErrUnsupported) {
		return errors.Join(ErrNoAbort, k.Leave(d, 1))
	}
	if err := k.hold(d, 1, 1); err != nil {
		return err
	}
	if len(k.uselessPaths(d, 1)) > 0 {
		return errors.Join(ErrUselessPath, k.Leave(d, 1))
	}
	return nil
}

// Take reserves a disk for a tenure. When it succeeds, those from since on have lost it, and no write of theirs is
// carried out any more.
func (k Keys) Take(d Disk, since, tenure uint32) error {
	err := d.Do(Command{Op: Replace, Key: k.Of(tenure)})
	if errors.Is(err, ErrConflict) {
		// On NVMe, Linux replaces a key only if Old is nonzero, and otherwise registers a new host (nvme_pr_register).
		// This machine is still registered from an earlier tenure. The value of Old is ignored.
		err = d.Do(Command{Op: Replace, Key: k.Of(tenure), Old: k.Of(since)})
	}
	if err != nil {
		return fmt.Errorf("register: %w", err)
	}
	if err := k.hold(d, since, tenure); err != nil {
		return err
	}
	return k.repairPaths(d, tenure)
}

// Confirm returns ErrConflict unless a path is registered for a tenure. It changes nothing.
func (k Keys) Confirm(path Disk, tenure uint32) error {
	return path.Do(Command{Op: Register, Key: k.Of(tenure), Old: k.Of(tenure)})
}

func (k Keys) hold(d Disk, since, tenure uint32) (err error) {
	for earlier := since; earlier < tenure && err == nil; earlier++ {
		err = d.Do(Command{Op: Preempt, Key: k.Of(tenure), Old: k.Of(earlier)})
		if errors.Is(err, ErrConflict) { // nobody has that key; or not this one, which Reserve tells
			err = nil
		}
	}
	if err != nil { // it may be the holder by now, and stays that for the next tenure
		return fmt.Errorf("preempt: %w", err)
	}
	switch err = d.Do(Command{Op: Reserve, Key: k.Of(tenure)}); {
	case errors.Is(err, ErrConflict):
		return errors.Join(ErrHeld, k.Leave(d, tenure))
	case err != nil:
		return fmt.Errorf("reserve: %w", err)
	}
	return nil
}

// Leave ends a tenure without a successor, unless it has ended: all machines can write then.
func (k Keys) Leave(d Disk, tenure uint32) error {
	if err := d.Do(Command{Op: Register, Old: k.Of(tenure)}); err != nil && !errors.Is(err, ErrConflict) {
		return fmt.Errorf("unregister: %w", err)
	}
	return nil
}
