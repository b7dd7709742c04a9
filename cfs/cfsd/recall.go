package cfsd

import (
	"context"
	"errors"
	"io"
	"net"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"ssi/backup/pull"
	"ssi/internal/retry"
)

// Recall has the server of a file system, or of each if the name is empty, fetch and store what its clients have
// written. It works for clients that cannot be asked to flush, but costs all clients their write tokens.
func (c *Control) Recall(ctx context.Context, name string) error {
	var all errgroup.Group
	for _, m := range c.Plan().Mounts {
		if name == "" || name == m.Name() {
			all.Go(func() error {
				_, err := c.flush(ctx, syncParams{Flush: true, Name: m.Name(), Recall: true})
				if name == "" && errors.As(err, new(unix.Errno)) { // see flushAll
					return nil
				}
				return err
			})
		}
	}
	return all.Wait()
}

// recall is the daemon's side of Control.Recall. It waits for an absent server and for another snapshot.
func (d *daemon) recall(ctx context.Context, name string) error {
	for range retry.Until(ctx, lastPoll, followTime) {
		planned, ok := d.current().Mount(name)
		if !ok {
			return nil
		}
		if done, err := d.recallOnce(ctx, planned); done {
			return err
		}
	}
	return context.Cause(ctx)
}

// recallOnce begins a snapshot, which servers of every version support, and abandons it; see server.SnapshotRequest.
// The first step fetches the data. The second proves that the same server has taken the checkpoint in between.
func (d *daemon) recallOnce(ctx context.Context, m Mount) (done bool, err error) {
	exports, mounts := d.running()
	own, e := mounts[m.Name()], exports[m.Name()]
	var conn net.Conn
	switch {
	case own == nil:
		return false, nil
	case e != nil:
		var theirs net.Conn
		conn, theirs = net.Pipe()
		d.wg.Go(func() { _ = e.server.ServeSnapshot(m.Node, theirs) }) // an abandoned snapshot always fails
	default:
		m.Source = snapshotOf + m.Name()
		if conn, err = d.dial(ctx, m); err != nil {
			return false, err
		}
	}
	defer func() { _ = conn.Close() }()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	frames := pull.Receiver{Conn: conn}
	step := func() bool {
		frames.Ask()
		_, err := frames.Next()
		return err == nil
	}
	if _, err := io.WriteString(conn, "{}"); err != nil || !step() {
		return false, err
	}
	if err := own.client.Sync(ctx); err != nil {
		return errors.As(err, new(unix.Errno)) && !errors.Is(err, unix.ENOTCONN), err // ENOTCONN: the client stops
	}
	return step(), nil
}
