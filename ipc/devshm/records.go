package devshm

import (
	"encoding/binary"
	"errors"
	"fmt"

	"ssi/cfs/journal"
	"ssi/internal/keeper"
	"ssi/internal/wire"
)

// createJournal makes an empty table that PID 1 keeps under a name.
func createJournal(keep *keeper.Client, name string) error {
	t, err := journal.CreateTable()
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return errors.Join(keep.Put(name, t.File()), t.Close())
}

// openJournal passes a table made by createJournal to restore. The error is fs.ErrNotExist if there is none.
func openJournal(keep *keeper.Client, name string, restore func(*journal.Table) error) error {
	f, err := keep.Take(name)
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	t, err := journal.OpenTable(f)
	if err != nil {
		return errors.Join(fmt.Errorf("%s: %w", name, err), f.Close())
	}
	return restore(t)
}

// saveRecords replaces the fixed-size records of a file.
func saveRecords[T any](t *journal.Table, node uint64, records []T) error {
	if len(records) == 0 {
		return t.Delete(wire.Append(nil, node))
	}
	return t.Put(wire.Append(nil, node), wire.Append(nil, records))
}

// loadRecords returns what saveRecords stored, by file.
func loadRecords[T any](t *journal.Table) (map[uint64][]T, error) {
	all := map[uint64][]T{}
	for key, value := range t.All() {
		var node uint64
		records := make([]T, len(value)/binary.Size(new(T)))
		if !wire.Decode(key, &node) || !wire.Decode(value, records) {
			return nil, fmt.Errorf("the records of file %x are damaged", key)
		}
		all[node] = records
	}
	return all, nil
}
