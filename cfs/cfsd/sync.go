package cfsd

import (
	"context"
	"errors"

	"ssi/internal/api"
)

// Sync returns when the disks that this node serves have all that its own client was given.
func (c *Control) Sync(ctx context.Context) error { return call(ctx, methodSync, nil, nil) }

func (d *daemon) sync(ctx context.Context, _ *api.Call) (err error) {
	_, mounts := d.running()
	for _, m := range mounts {
		if planned, _ := d.current().Mount(m.Name()); planned.Disk != "" {
			err = errors.Join(err, m.client.Sync(ctx))
		}
	}
	return err
}
