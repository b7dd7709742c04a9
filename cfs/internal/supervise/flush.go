package supervise

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"os"
	"slices"
	"sync"
	"time"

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
	// reply is a flushReply in JSON. It is a stream of one item, because a stream has no deadline.
	methodFlush = "cfs.Flush"

	firstFlushRetry, lastFlushRetry = 10 * time.Millisecond, time.Second
)

// Flusher writes the cached data of all nodes to the servers' disks.
type Flusher struct {
	Cluster *cluster.Cluster
	Daemon  *cfsd.Control
	Log     *slog.Logger

	syncs overlappingFlushes
}

// Register adds the flush methods for other nodes and for the cfs daemon.
func (f *Flusher) Register(s *api.Server) {
	f.Cluster.Transport().HandleStream(methodFlush, ics.Streaming(f.serveFlush))
	cfsd.HandleFlushPeers(s, func(ctx context.Context, name string) error { return f.flushPeers(ctx, name, true) })
}

// Flush waits until the writes of all nodes to a file system are on its server's disk. An empty name means all file
// systems.
func (f *Flusher) Flush(ctx context.Context, name string) error {
	return errors.Join(f.flushPeers(ctx, name, true), f.Daemon.Flush(ctx, name))
}

// flushReply is the result of methodFlush.
type flushReply struct {
	Errno   unix.Errno   `json:"errno,omitempty"`
	Earlier cfsd.Failure `json:"earlier,omitzero"`

	unsupported bool // the node runs a version without methodFlush
}

// flushPeers is Flush without this node. If other nodes may have data, it waits until this node is in the cluster.
// If report is set, it also returns and consumes their earlier failures.
func (f *Flusher) flushPeers(ctx context.Context, name string, report bool) error {
	for range retry.Until(ctx, firstFlushRetry, lastFlushRetry) {
		if f.Cluster.Serving().Load().OK {
			if done, err := f.flushMembers(ctx, name, report); done {
				return err
			}
		} else if f.Daemon.Alone(ctx, name) {
			return nil
		}
	}
	return context.Cause(ctx)
}

// flushMembers flushes the other members. It is not done if ctx ends or this node loses the cluster.
func (f *Flusher) flushMembers(ctx context.Context, name string, report bool) (done bool, err error) {
	nodes := f.Cluster.Members().Load().Nodes
	replies, interrupted := make([]flushReply, len(nodes)), make([]bool, len(nodes))
	var wg sync.WaitGroup
	for i, n := range nodes {
		if n.Node != f.Cluster.Self() && n.State.Alive() && !n.Info.Witness {
			wg.Go(func() { replies[i], interrupted[i] = f.flushPeer(ctx, n.Node, name) })
		}
	}
	if wg.Wait(); slices.Contains(interrupted, true) {
		return false, nil
	}
	if slices.ContainsFunc(replies, func(r flushReply) bool { return r.unsupported }) {
		err = f.Daemon.Recall(ctx, name)
	}
	if ctx.Err() != nil {
		return false, context.Cause(ctx)
	}
	for i, r := range replies {
		if r.Errno != 0 {
			err = errors.Join(err, r.Errno)
		}
		if report {
			err = errors.Join(err, cfsd.UnreportedFailure(name, nodes[i].Node, r.Earlier))
		}
	}
	return true, err
}

// flushPeer waits until a node has flushed or has left the cluster.
func (f *Flusher) flushPeer(ctx context.Context, node id.Node, name string) (r flushReply, interrupted bool) {
	for range retry.Until(ctx, firstFlushRetry, lastFlushRetry) {
		err := f.Cluster.Transport().Stream(ctx, node, methodFlush, wrapperspb.String(name), func(item []byte) error {
			var text wrapperspb.BytesValue
			if err := proto.Unmarshal(item, &text); err != nil {
				return err
			}
			return json.Unmarshal(text.Value, &r)
		})
		switch {
		case err == nil:
			return r, false
		case !f.Cluster.Serving().Load().OK:
			return r, true
		case !f.Cluster.Members().Load().Get(node).State.Alive():
			return r, false
		case errno.Is(err, errno.NotFound):
			return flushReply{unsupported: true}, false
		}
	}
	return r, true
}

// serveFlush serves methodFlush.
func (f *Flusher) serveFlush(ctx context.Context, name *wrapperspb.StringValue,
	send func(*wrapperspb.BytesValue) error,
) (err error) {
	var r flushReply
	if r.Earlier, err = f.Daemon.FlushForPeer(ctx, name.Value); err != nil && !errors.As(err, &r.Errno) {
		return err
	}
	text, err := json.Marshal(r)
	if err != nil {
		return err
	}
	return send(wrapperspb.Bytes(text))
}

// FlushDevice is Flush for the file system with the device number MAJOR:MINOR. It ignores file systems other than CFS.
func (f *Flusher) FlushDevice(ctx context.Context, device string) error {
	table, err := os.ReadFile("/proc/self/mountinfo")
	for _, m := range proc.Mounts(string(table)) {
		if m.Kind == api.KindCFS && m.Dev == device {
			return f.syncs.run(ctx, m.Source, func() error { return f.Flush(ctx, m.Source) })
		}
	}
	return err
}

// FlushForUnmount flushes a disk on all nodes. It only logs an error: as on Linux, a failing disk can be unmounted.
// It leaves earlier failures for syncfs(2), because the unmount may be refused.
func (f *Flusher) FlushForUnmount(ctx context.Context, m cfsd.Mount) {
	peers := f.flushPeers(ctx, m.Name(), false)
	_, own := f.Daemon.FlushForPeer(ctx, m.Name())
	if err := errors.Join(peers, own); err != nil && ctx.Err() == nil {
		f.Log.Error("cannot flush data to a disk that is being unmounted", "op", "umount", "dir", m.Dir, "err", err)
	}
}
