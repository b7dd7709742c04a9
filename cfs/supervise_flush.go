package cfs

import (
	"context"
	"errors"
	"os"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"ssi/cfs/cfsd"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/retry"
)

const (
	// methodFlush has a node flush its own writes: the name of a file system, or "" for all → an errno. It is a
	// stream of one item, because a stream has no deadline.
	methodFlush = "cfs.Flush"

	firstFlushRetry, lastFlushRetry = 10 * time.Millisecond, time.Second
)

// flushCluster returns when the server's disk has what all nodes have written to a file system, or to all file
// systems if the name is empty.
func (r *Root) flushCluster(ctx context.Context, name string) error {
	return errors.Join(r.flushPeers(ctx, name), r.Role.Flush(ctx, name))
}

// flushPeers is flushCluster without this node. A fenced node has no peers: it must be able to sync and shut down
// without a quorum.
func (r *Root) flushPeers(ctx context.Context, name string) error {
	for range retry.Until(ctx, firstFlushRetry, lastFlushRetry) {
		if r.Role.Plan().Fenced {
			return nil
		}
		if !r.Cluster.Serving().Load().OK { // a restarted daemon does not know the members yet
			continue
		}
		var all errgroup.Group
		for _, n := range r.Cluster.Members().Load().Nodes {
			if n.Node != r.Cluster.Self() && n.State.Alive() && !n.Info.Witness {
				all.Go(func() error { return r.flushPeer(ctx, n.Node, name) })
			}
		}
		return all.Wait()
	}
	return context.Cause(ctx)
}

// flushPeer waits until a node has flushed or has left the cluster.
func (r *Root) flushPeer(ctx context.Context, node id.Node, name string) error {
	for range retry.Until(ctx, firstFlushRetry, lastFlushRetry) {
		var result wrapperspb.UInt32Value
		err := r.Cluster.Transport().Stream(ctx, node, methodFlush, wrapperspb.String(name),
			func(item []byte) error { return proto.Unmarshal(item, &result) })
		switch {
		case result.Value != 0:
			return unix.Errno(result.Value)
		case err == nil, !r.Cluster.Members().Load().Get(node).State.Alive(), r.Role.Plan().Fenced:
			return nil
		case errno.Is(err, errno.NotFound): // an earlier version, which cannot flush
			return nil
		}
	}
	return context.Cause(ctx)
}

// serveFlush serves methodFlush.
func (r *Root) serveFlush(ctx context.Context, name *wrapperspb.StringValue,
	send func(*wrapperspb.UInt32Value) error,
) error {
	var failure unix.Errno
	if err := r.Role.FlushForPeer(ctx, name.Value); err != nil && !errors.As(err, &failure) {
		return err
	}
	return send(wrapperspb.UInt32(uint32(failure)))
}

// Syncfs is Sync for the file system with a device number, MAJOR:MINOR. It ignores file systems other than CFS.
func (r *Root) Syncfs(ctx context.Context, device string) error {
	table, err := os.ReadFile("/proc/self/mountinfo")
	for _, m := range proc.Mounts(string(table)) {
		if m.Kind == api.KindCFS && m.Dev == device {
			return r.flushCluster(ctx, m.Source)
		}
	}
	return err
}

// flushForUnmount flushes a disk on all nodes. It only logs an error: as on Linux, a failing disk can be unmounted.
func (r *Root) flushForUnmount(ctx context.Context, m cfsd.Mount) {
	if err := r.flushCluster(ctx, m.Name()); err != nil && ctx.Err() == nil {
		r.Log.Error("data did not reach a disk that is unmounted", "op", "umount", "dir", m.Dir, "err", err)
	}
}
