package cfsd

import (
	"context"
	"encoding/json"
	"errors"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/retry"
)

// methodFlushPeers is a call of the cfs daemon to the node daemon: syncParams → syncResult.
const methodFlushPeers = "ssi.cfsd.FlushPeers"

// HandleFlushPeers registers the function by which the node daemon has the other nodes flush a file system, or all
// file systems if the name is empty.
func HandleFlushPeers(s *api.Server, flush func(ctx context.Context, name string) error) {
	s.Handle(methodFlushPeers, syncHandler(func(ctx context.Context, p syncParams) error {
		return flush(ctx, p.Name)
	}))
}

// flushPeers has the other nodes flush. It waits for a node daemon that restarts while this node is still a member.
func (d *daemon) flushPeers(ctx context.Context, name string) error {
	for range retry.Until(ctx, firstPoll, lastPoll) {
		if done, err := askSync(ctx, api.Socket, methodFlushPeers, syncParams{Flush: true, Name: name}); done {
			return err
		}
		if machineEnds() || d.readLease().Left <= 0 {
			return nil
		}
	}
	return context.Cause(ctx)
}

// askSync makes one call to a syncHandler. If done is false, the call was interrupted and must be repeated. The call
// is a stream so that the handler ends with it.
func askSync(ctx context.Context, path, method string, p syncParams) (done bool, err error) {
	c, err := api.DialPath(ctx, path)
	if err != nil {
		return false, err
	}
	defer func() { _ = c.Close() }()
	var result syncResult
	err = c.Stream(ctx, method, p, func(b json.RawMessage) error { return json.Unmarshal(b, &result) })
	if err != nil {
		return false, err
	}
	if result.Errno != 0 {
		return true, result.Errno
	}
	return result.Done, nil
}

// syncHandler serves flush to root. It sets no deadline, because a slow disk would miss it on every attempt.
func syncHandler(flush func(context.Context, syncParams) error) api.Handler {
	return func(ctx context.Context, c *api.Call) error {
		if !c.Peer.Root() {
			return errno.New(errno.Permission, c.Method, 0, "only root may do this")
		}
		var p syncParams
		if err := c.Params(&p); err != nil {
			return err
		}
		var failure unix.Errno
		if err := flush(ctx, p); err != nil && (!p.Flush || !errors.As(err, &failure)) {
			return err
		}
		return c.Reply(syncResult{Done: true, Errno: failure})
	}
}
