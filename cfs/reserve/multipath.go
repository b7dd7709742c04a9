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
