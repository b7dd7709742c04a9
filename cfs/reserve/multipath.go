package reserve

import (
	"errors"
	"slices"
)

// Multipath is a Disk that a machine reaches by several paths, each of which has its own registration. It serves one
// call of a method of Keys.
//
// The commands bypass the device mapper, which drops the abort of a preemption, and registers no path if one has
// failed (dm_pr_preempt and dm_pr_register in drivers/md/dm.c).
type Multipath struct{ Paths []Disk }

var errNoPath = errors.New("no path to the disk works")

// Do implements Disk. A command succeeds if it does on any path.
func (m *Multipath) Do(c Command) error {
	switch {
	case c.Op == Preempt, c.Op == Reserve: // only the path that holds the reservation can repeat Reserve
		return m.untilSuccess(c)
	case c.Key == 0:
		// A failed path would keep its registration, and perhaps the reservation. This takes both from it.
		_ = m.untilSuccess(Command{Op: Preempt, Key: c.Old, Old: c.Old}) // it fails if there is no other path
	}
	var results []error
	// Omit failed paths from now on: they would answer Preempt with a conflict, as if nobody had the key.
	m.Paths = slices.DeleteFunc(m.Paths, func(path Disk) bool {
		err := path.Do(c)
		results = append(results, err)
		return err != nil && !errors.Is(err, ErrConflict)
	})
	return best(results)
}

func (m *Multipath) untilSuccess(c Command) error {
	var results []error
	for _, path := range m.Paths {
		err := path.Do(c)
		if err == nil {
			return nil
		}
		results = append(results, err)
	}
	return best(results)
}

// best prefers success to a conflict, and any answer of the disk to the failure of a path.
func best(results []error) error {
	switch {
	case len(results) == 0:
		return errNoPath
	case slices.Contains(results, nil):
		return nil
	case errors.Is(errors.Join(results...), ErrConflict):
		return ErrConflict
	}
	return results[0]
}

// Unregistered reports whether a SCSI path has no registration. It changes nothing, and needs no key.
func Unregistered(path Disk) bool { return path.Do(Command{Op: Register}) == nil }

// uselessPaths returns the paths of a reserved disk that cannot write although they are registered. Such a path is not
// the holder, and is refused a release that would do nothing.
//
// The target of Linux rejects a second session of the holder in the same portal group. It also forgets that a session
// is registered when it removes the key of an earlier session (DEF_PR_REG_ACTIVE in drivers/target/target_core_pr.c).
func (k Keys) uselessPaths(d Disk, tenure uint32) []Disk {
	m, is := d.(*Multipath)
	if !is {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(m.Paths), func(path Disk) bool {
		return !errors.Is(path.Do(Command{Op: Reserve, Key: k.Of(tenure)}), ErrConflict) ||
			!errors.Is(path.Do(Command{Op: Release, Key: k.Of(tenure)}), ErrConflict)
	})
}

// repairPaths registers the useless paths again, and fails if that does not help.
func (k Keys) repairPaths(d Disk, tenure uint32) error {
	useless := k.uselessPaths(d, tenure)
	if len(useless) == 0 {
		return nil
	}
	for _, path := range useless {
		_ = path.Do(Command{Op: Register, Old: k.Of(tenure)}) // the checks below tell
		_ = path.Do(Command{Op: Replace, Key: k.Of(tenure)})
	}
	if err := k.hold(d, tenure, tenure); err != nil { // a later tenure may have begun
		return err
	}
	if len(k.uselessPaths(d, tenure)) > 0 {
		return ErrUselessPath
	}
	return nil
}
