package cfsd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/internal/whole"
)

const (
	// methodFlushPeers is a call of the cfs daemon to the node daemon: syncParams → syncResult.
	methodFlushPeers = "ssi.cfsd.FlushPeers"
	methodAlone      = "ssi.cfsd.Alone" // syncParams → bool

	// reportedPrefix starts the name of a file that identifies the last reported Failure of another node.
	reportedPrefix = Dir + "/.reported-"
)

// HandleFlushPeers registers the function by which the node daemon has the other nodes flush a file system, or all
// file systems if the name is empty.
func HandleFlushPeers(s *api.Server, flush func(ctx context.Context, name string) error) {
	s.Handle(methodFlushPeers, syncHandler(func(ctx context.Context, p syncParams) (Failure, error) {
		return Failure{}, flush(ctx, p.Name)
	}))
}

// UnreportedFailure returns the error of another node's Failure, once. It ignores a failure from before this machine
// booted.
func UnreportedFailure(name string, node id.Node, f Failure) error {
	if f.Errno == 0 || f.Age > sys.Boottime() {
		return nil
	}
	path, at := fmt.Sprintf("%s%s-%d", reportedPrefix, name, node), f.At.String()
	if last, _ := os.ReadFile(path); string(last) == at {
		return nil
	}
	_ = whole.Write(path, 0o600, []byte(at)) // otherwise it is reported again
	return fmt.Errorf("sync %s: an earlier write of node %d has failed: %w", name, node, unix.Errno(f.Errno))
}

// Alone reports whether it is certain, without asking the cluster, that no other node has data for a file system, or
// for any if the name is empty.
func (c *Control) Alone(ctx context.Context, name string) (alone bool) {
	return !c.runs() || call(ctx, methodAlone, syncParams{Name: name}, &alone) == nil && alone
}

// alone is true if this node is the server and its only client, and no other node can have taken the disk over.
func (d *daemon) alone(name string) bool {
	plan := d.current()
	exports, _ := d.running()
	other := func(n id.Node) bool { return n != plan.Self }
	return !slices.ContainsFunc(plan.Mounts, func(m Mount) bool {
		if name != "" && name != m.Name() {
			return false
		}
		e := exports[m.Name()]
		if e == nil || m.Shared.Reserved() {
			return true
		}
		nodes, current := d.sessions(e)
		return !current || slices.ContainsFunc(nodes, other)
	})
}

// flushPeers has the other nodes flush. It waits for a node daemon that restarts.
func (d *daemon) flushPeers(ctx context.Context, name string) error {
	for range retry.Until(ctx, firstPoll, lastPoll) {
		if d.alone(name) {
			return nil
		}
		result, err := askSync(ctx, api.Socket, methodFlushPeers, syncParams{Flush: true, Name: name})
		if result.Done {
			return err
		}
	}
	return context.Cause(ctx)
}

// askSync makes one call to a syncHandler. Unless the result is Done, the call was interrupted and must be repeated.
// The call is a stream so that the handler ends with it.
func askSync(ctx context.Context, path, method string, p syncParams) (result syncResult, err error) {
	c, err := api.DialPath(ctx, path)
	if err != nil {
		return syncResult{}, err
	}
	defer func() { _ = c.Close() }()
	err = c.Stream(ctx, method, p, func(b json.RawMessage) error { return json.Unmarshal(b, &result) })
	if err != nil {
		return syncResult{}, err
	}
	if result.Errno != 0 {
		return result, result.Errno
	}
	return result, nil
}

// syncHandler serves flush to root. It sets no deadline, because a slow disk would miss it on every attempt.
func syncHandler(flush func(context.Context, syncParams) (Failure, error)) api.Handler {
	return func(ctx context.Context, c *api.Call) error {
		if !c.Peer.Root() {
			return errno.New(errno.Permission, c.Method, 0, "only root may do this")
		}
		var p syncParams
		if err := c.Params(&p); err != nil {
			return err
		}
		var failure unix.Errno
		earlier, err := flush(ctx, p)
		if err != nil && (!p.Flush || !errors.As(err, &failure)) {
			return err
		}
		return c.Reply(syncResult{Done: true, Errno: failure, Failure: earlier})
	}
}
