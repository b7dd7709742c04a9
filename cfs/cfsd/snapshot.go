package cfsd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"

	"ssi/cfs/server"
	"ssi/internal/api"
	"ssi/internal/id"
)

const (
	methodSnapshot = "ssi.cfsd.Snapshot" // Mount; upgrades to a connection with its server
	// snapshotOf stands before the name of a file system in the first frame of such a connection. An earlier version
	// says that it does not serve this.
	snapshotOf = "snapshots of "
)

// Snapshot connects to the server of a file system of the plan, and asks that for one.
func (c *Control) Snapshot(ctx context.Context, m Mount, r server.SnapshotRequest) (net.Conn, error) {
	request, err := json.Marshal(r)
	if err != nil {
		return nil, err
	}
	client, err := api.DialPath(ctx, socket)
	if err != nil {
		return nil, fmt.Errorf("contact the cfs daemon: %w", err)
	}
	conn, err := client.Upgrade(ctx, methodSnapshot, m, nil)
	if err == nil {
		_, err = conn.Write(request)
	}
	if err != nil {
		return nil, errors.Join(err, client.Close())
	}
	return conn, nil
}

// snapshot is the role's side of that.
func (d *daemon) snapshot(ctx context.Context, call *api.Call, m Mount) error {
	if exports, _ := d.running(); m.Node == d.current().Self && exports[m.Name()] != nil {
		up, err := call.Upgrade(struct{}{})
		if err != nil {
			return err
		}
		return exports[m.Name()].server.ServeSnapshot(m.Node, up)
	}
	m.Source = snapshotOf + m.Name()
	far, err := d.dial(ctx, m)
	if err != nil {
		return err
	}
	up, err := call.Upgrade(struct{}{})
	if err != nil {
		return errors.Join(err, far.Close())
	}
	// How either ends, the other side learns from its frames.
	var wg sync.WaitGroup
	wg.Go(func() {
		_, _ = io.Copy(far, up)
		_ = far.Close()
	})
	_, _ = io.Copy(up, far)
	_ = up.Close()
	wg.Wait()
	return nil
}

// serveOther is serve for another node, which may ask for a snapshot.
func (d *daemon) serveOther(name string, peer id.Node, c net.Conn, agree func() error) error {
	name, snapshot := strings.CutPrefix(name, snapshotOf)
	exports, _ := d.running()
	switch {
	case !snapshot:
		return d.serve(name, peer, c, agree)
	case exports[name] == nil:
		return errors.New("the node is not serving this file system at the moment; try again")
	}
	if err := agree(); err != nil {
		return err
	}
	d.wg.Go(func() {
		err := exports[name].server.ServeSnapshot(peer, c)
		d.log.Debug("snapshot connection closed", "op", "cfs", "peer", peer, "err", err)
	})
	return nil
}
