package supervise

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"ssi/cfs/cfsd"
	"ssi/cluster"
	"ssi/cluster/ics"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/retry"
)

const (
	// methodFlush makes a node flush its own writes. The request is the name of a file system, or "" for all, and the
	// reply is an errno. It is a stream of one item, because a stream has no deadline.
	methodFlush = "cfs.Flush"

	firstFlushRetry, lastFlushRetry = 10 * time.Millisecond, time.Second
)

// Flusher writes the cached data of all nodes to the servers' disks.
type Flusher struct {
	Cluster *cluster.Cluster
	Daemon  *cfsd.Control
	Log     *slog.Logger
}

// Register adds the flush methods for other nodes and for the cfs daemon.
func (f *Flusher) Register(s *api.Server) {
	f.Cluster.Transport().HandleStream(methodFlush, ics.Streaming(f.serveFlush))
	cfsd.HandleFlushPeers(s, f.flushPeers)
}

// Flush waits until the writes of all nodes to a file system are on its server's disk. An empty name means all file
// systems.
func (f *Flusher) Flush(ctx context.Context, name string) error {
	return errors.Join(f.flushPeers(ctx, name), f.Daemon.Flush(ctx, name))
}

// flushPeers is Flush without this node. A fenced node has no peers: it must be able to sync and shut down
// without a quorum.
func (f *Flusher) flushPeers(ctx context.Context, name string) error {
	for range retry.Until(ctx, firstFlushRetry, lastFlushRetry) {
		if f.Daemon.Plan().Fenced {
			return nil
		}
		if !f.Cluster.Serving().Load().OK { // a restarted daemon does not know the members yet
			continue
		}
		var all errgroup.Group
		for _, n := range f.Cluster.Members().Load().Nodes {
			if n.Node != f.Cluster.Self() && n.State.Alive() && !n.Info.Witness {
				all.Go(func() error { return f.flushPeer(ctx, n.Node, name) })
			}
		}
		return all.Wait()
	}
	return context.Cause(ctx)
}

// flushPeer waits until a node has flushed or has left the cluster.
func (f *Flusher) flushPeer(ctx context.Context, node id.Node, name string) error {
	for range retry.Until(ctx, firstFlushRetry, lastFlushRetry) {
		var result wrapperspb.UInt32Value
		err := f.Cluster.Transport().Stream(ctx, node, methodFlush, wrapperspb.String(name),
			func(item []byte) error { return proto.Unmarshal(item, &result) })
		switch {
		case result.Value != 0:
			return unix.Errno(result.Value)
		case err == nil, !f.Cluster.Members().Load().Get(node).State.Alive(), f.Daemon.Plan().Fenced:
			return nil
		case errno.Is(err, errno.NotFound): // an earlier version, which cannot flush
			return nil
		}
	}
	return context.Cause(ctx)
}

// serveFlush serves methodFlush.
func (f *Flusher) serveFlush(ctx context.Context, name *wrapperspb.StringValue,
	send func(*wrapperspb.UInt32Value) error,
) error {
	var failure unix.Errno
	if err := f.Daemon.FlushForPeer(ctx, name.Value); err != nil && !errors.As(err, &failure) {
		return err
	}
	return send(wrapperspb.UInt32(uint32(failure)))
}

// FlushDevice is Flush for the file system with the device number MAJOR:MINOR. It ignores file systems other than CFS.
func (f *Flusher) FlushDevice(ctx context.Context, device string) error {
	table, err := os.ReadFile("/proc/self/mountinfo")
	for _, m := range proc.Mounts(string(table)) {
		if m.Kind == api.KindCFS && m.Dev == device {
			return f.Flush(ctx, m.Source)
		}
	}
	return err
}

// FlushForUnmount flushes a disk on all nodes. It only logs an error: as on Linux, a failing disk can be unmounted.
func (f *Flusher) FlushForUnmount(ctx context.Context, m cfsd.Mount) {
	if err := f.Flush(ctx, m.Name()); err != nil && ctx.Err() == nil {
		f.Log.Error("cannot flush data to a disk that is being unmounted", "op", "umount", "dir", m.Dir, "err", err)
	}
}
