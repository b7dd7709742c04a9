package devshm

import (
	"cmp"
	"math"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/cfs/lock"
)

// The functions in this file hold the union of a file's locks on one open file description of the tmpfs file.

// fcntlTypes maps a lock.Type to its value in fcntl(2).
var fcntlTypes = [...]uint32{lock.Unlock: unix.F_UNLCK, lock.Read: unix.F_RDLCK, lock.Write: unix.F_WRLCK}

// typeOf converts a type of fcntl(2) that the kernel has validated.
func typeOf(fcntl uint32) lock.Type { return lock.Type(slices.Index(fcntlTypes[:], fcntl)) }

func nativeRange(l lock.Lock) *unix.Flock_t {
	r := &unix.Flock_t{Type: int16(fcntlTypes[l.Type]), Start: int64(l.Start)}
	if l.End < math.MaxInt64 {
		r.Len = int64(l.End - l.Start + 1)
	}
	return r
}

// setNative sets or removes a lock without waiting.
func setNative(fd int, l lock.Lock) error {
	if l.Flock {
		how := [...]int{lock.Unlock: unix.LOCK_UN, lock.Read: unix.LOCK_SH, lock.Write: unix.LOCK_EX}
		return unix.Flock(fd, how[l.Type]|unix.LOCK_NB)
	}
	return unix.FcntlFlock(uintptr(fd), unix.F_OFD_SETLK, nativeRange(l))
}

// testNative returns a record lock of a service that conflicts with l, or one of type lock.Unlock.
func testNative(fd int, l lock.Lock) (lock.Lock, error) {
	r := nativeRange(l)
	err := unix.FcntlFlock(uintptr(fd), unix.F_OFD_GETLK, r)
	l = lock.Lock{Type: typeOf(uint32(r.Type)), Start: uint64(r.Start), End: math.MaxInt64, PID: uint32(max(r.Pid, 0))}
	if r.Len > 0 {
		l.End = uint64(r.Start + r.Len - 1)
	}
	return l, err
}

// trimNative unlocks the parts of the range of changed that none of locks covers. It overwrites locks.
func trimNative(fd int, changed lock.Lock, locks []lock.Lock) (err error) {
	locks = slices.DeleteFunc(locks, func(l lock.Lock) bool {
		return l.Flock != changed.Flock || l.Start > changed.End
	})
	slices.SortFunc(locks, func(a, b lock.Lock) int { return cmp.Compare(a.Start, b.Start) })
	from := changed.Start
	for _, l := range append(locks, lock.Lock{Start: changed.End + 1}) {
		if l.Start > from {
			err = cmp.Or(err, setNative(fd, lock.Lock{Start: from, End: l.Start - 1, Flock: changed.Flock}))
		}
		from = max(from, l.End+1)
	}
	return err
}
