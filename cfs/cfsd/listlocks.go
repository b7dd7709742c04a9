package cfsd

import (
	"context"

	"ssi/internal/api"
)

// fileLocks serves api.MethodFileLocks.
func (d *daemon) fileLocks(ctx context.Context, _ struct{}) (all api.FileLocks, _ error) {
	_, mounts := d.running()
	for _, m := range mounts {
		locks, err := m.client.Locks(ctx)
		if err != nil {
			return all, err
		}
		for _, l := range locks {
			l.Mount = m.Dir
			all.Locks = append(all.Locks, l)
		}
	}
	return all, nil
}
