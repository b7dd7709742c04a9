package devshm

import (
	"context"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cluster"
	"ssi/cluster/registry"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/fuse"
	"ssi/internal/retry"
)

// Release e6d5524d shares only regular files, and its users may rely on a directory per node. So the registry says
// whether other new names in the root are shared.

const (
	// createShared is the flag of a Request that creates such a name for all nodes.
	createShared = 1
	// scopeTime limits the wait for the registry, other than in an outage.
	scopeTime = time.Minute
)

// Register gives the node daemon the method of `ssi ipc shm`.
func Register(local *api.Server, reg cluster.Registry) {
	local.Handle(api.MethodSetShmScope, api.Limited(true, api.Answers(
		func(ctx context.Context, p api.ShmScope) (none struct{}, err error) {
			if p.Scope != api.ShmAll && p.Scope != api.ShmRegular {
				return none, errno.New(errno.Invalid, "", 0, "unknown scope %q; use %s or %s", p.Scope, api.ShmAll,
					api.ShmRegular)
			}
			_, err = reg.Txn(ctx, true, nil, registry.PutOp(api.KeyShmScope, []byte(p.Scope), 0))
			return none, err
		})))
}

// applyScope sets createShared in a request for a new file if the registry says so.
func (q request) applyScope(r *Request) error {
	if r.GetNode() != fuse.Root || r.GetAttr().regular() {
		return nil
	}
	q.Detach()
	ctx, cancel := q.s.host.WithTimeout(q.ctx, scopeTime)
	defer cancel()
	for range retry.Until(ctx, 10*time.Millisecond, 200*time.Millisecond) {
		if scope, err := readScope(ctx); err == nil || errno.Is(err, errno.NotFound) {
			if scope == api.ShmAll {
				r.Flags = createShared
			}
			return nil
		}
	}
	return unix.EIO
}

func readScope(ctx context.Context) (string, error) {
	c, err := api.Dial(ctx)
	if err != nil {
		return "", errno.New(errno.Unavailable, "", 0, "%w", err)
	}
	defer func() { _ = c.Close() }()
	var reply api.RegistryGetReply
	err = c.Call(ctx, api.MethodRegistryGet, api.RegistryGetParams{Key: api.KeyShmScope}, &reply)
	return string(reply.KV.Value), err
}

// topName returns the name in the root that leads to a file, or "" if it has been removed.
func (t *tmpfs) topName(node uint64) string {
	path, _ := t.path(node)
	top, _, _ := strings.Cut(path, "/")
	return top
}

// inSharedTree reports whether a directory was created for all nodes, or by a service below such a one.
func (t *tmpfs) inSharedTree(dir uint64) bool {
	return dir != fuse.Root && (t.hasMark(dir) || t.shared(t.topName(dir)) != nil)
}
