package cfs

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"ssi/cfs/cfsd"
	"ssi/internal/api"
	"ssi/internal/whole"
)

// deviceNumber returns Mount.Number for a disk that this node begins to serve. The node records its choice, because
// after a restart it may mount the disk before it can read the registry.
func (r *Root) deviceNumber(m cfsd.Mount) (uint32, error) {
	all, _, err := mountsIn(r.Cluster.Registry().Stale())
	if err != nil {
		return 0, err
	}
	known := slices.Clone(r.Role.Plan().Mounts)
	for _, info := range all {
		if info.Kind == api.KindCFS {
			known = append(known, mountOf(info))
		}
	}
	return assignNumber(filepath.Join(r.StateDir, "minor-"+m.Name()), m, known)
}

// assignNumber is Mount.FreeNumber, starting with the number in the file record, which it updates.
func assignNumber(record string, m cfsd.Mount, known []cfsd.Mount) (uint32, error) {
	text, err := os.ReadFile(record)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return 0, err
	}
	last, _ := strconv.ParseUint(string(text), 10, 32) // 0 without a record
	m.Number = uint32(last)
	number := m.FreeNumber(known)
	if number == m.Number {
		return number, nil
	}
	return number, whole.Write(record, 0o644, strconv.AppendUint(nil, uint64(number), 10))
}
