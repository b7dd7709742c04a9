package cfsd

import (
	"context"

	"ssi/internal/api"
)

// FileLocks returns the locks on CFS that processes of this node hold or wait for.
func (c *Control) FileLocks(ctx context.Context) (all api.FileLocks, err error) {
	if c.runs() {
		err = call(ctx, api.MethodFileLocks, struct{}{}, &all)
	}
	return all, err
}
