package backup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path"
	"regexp"
	"slices"
	"sync"
	"time"

	"ssi/backup/pull"
	"ssi/cfs/cfsd"
	"ssi/cfs/server"
	"ssi/cluster"
	"ssi/cluster/member"
	"ssi/cluster/registry"
	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/errno"
)

const (
	// beginTime is more than a server takes to evict a client that does not send what it has written.
	beginTime = 3 * time.Minute
	// stallTime is after how long without a read a snapshot is given up.
	stallTime = time.Hour
)

// Source takes snapshots for the local socket of a node daemon.
type Source struct {
	Cluster  *cluster.Cluster
	Files    *cfsd.Control
	StateDir string
	Version  string
}

// Register adds its method.
func (s *Source) Register(local *api.Server) { local.Handle(api.MethodSnapshot, api.With(s.serve)) }

// disk is a file system of a snapshot.
type disk struct {
	cfsd.Mount
	pull.Receiver
}

func (d *disk) failed(err error) error {
	if errors.Is(err, pull.ErrLost) {
		err = errors.New("its server is down or has restarted; try again")
	}
	return fmt.Errorf("%s of node %d: %w", d.Dir, d.Node, err)
}

func (s *Source) serve(ctx context.Context, call *api.Call, p api.SnapshotParams) error {
	if !call.Peer.Root() {
		return errno.New(errno.Permission, call.Method, 0, "only root may do this")
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	m, disks, err := s.plan(ctx, p)
	if err != nil {
		return err
	}
	before := s.Cluster.Members().Load()
	wg.Go(func() {
		_, _ = s.Cluster.Members().Wait(ctx, func(now *member.View) bool { return died(disks, before, now) != nil })
		cancel(died(disks, before, s.Cluster.Members().Load()))
	})
	late := time.AfterFunc(beginTime, func() {
		cancel(errors.New("aborted after making no progress for too long; check `ssi status` for hung servers"))
	})
	defer late.Stop()
	view, err := s.begin(ctx, &m, disks)
	if err != nil {
		return cmp.Or(context.Cause(ctx), err)
	}
	conn, err := call.Upgrade(m)
	if err != nil {
		return err
	}
	out := pull.NewSender(ctx, cancel, conn)
	err = send(watched{out, late}, m, view, disks)
	if err == nil && len(disks) > 0 { // a server that was taken for dead may have read a disk that another one writes
		err = cmp.Or(s.Cluster.Barrier(ctx), died(disks, before, s.Cluster.Members().Load()))
	}
	out.End(cmp.Or(context.Cause(ctx), err))
	return nil
}

// watched puts a timer off with each write.
type watched struct {
	w    io.Writer
	late *time.Timer
}

func (w watched) Write(b []byte) (int, error) {
	w.late.Reset(stallTime)
	return w.w.Write(b)
}

// died says whose server has.
func died(disks []*disk, before, now *member.View) error {
	for _, d := range disks {
		if n := now.Get(d.Node); !n.State.Alive() || n.Incarnation != before.Get(d.Node).Incarnation {
			return d.failed(pull.ErrLost)
		}
	}
	return nil
}

// plan says what a snapshot will have.
func (s *Source) plan(ctx context.Context, p api.SnapshotParams) (m api.Snapshot, disks []*disk, err error) {
	view, err := s.Cluster.Registry().View(ctx)
	if err != nil {
		return m, nil, err
	}
	var root api.RootInfo
	if e, err := view.Get(api.KeyRoot); err == nil {
		if err := json.Unmarshal(e.Value, &root); err != nil {
			return m, nil, fmt.Errorf("registry key %s: %w", e.Key, err)
		}
	}
	ident, first := s.Cluster.Identity(), cmp.Or(root.Node, 1)
	m = api.Snapshot{Format: format, Version: s.Version, Cluster: ident.Name, ID: ident.ID, Profile: ident.Profile,
		Node: first, Addr: s.Cluster.Members().Load().Get(first).Info.Addr, Dirs: []string{}, Exclude: p.Exclude}
	for _, mount := range slices.SortedFunc(slices.Values(s.Files.Plan().Mounts),
		func(a, b cfsd.Mount) int { return cmp.Compare(a.Dir, b.Dir) }) {
		switch {
		case mount.Draining:
		case !p.RegistryOnly && (mount.Dir == "/" || p.AllDisks || slices.Contains(p.Disks, mount.Dir)):
			m.Dirs, disks = append(m.Dirs, mount.Dir), append(disks, &disk{Mount: mount})
		default:
			m.LeftOut = append(m.LeftOut, mount.Dir)
		}
	}
	if root.CFS && !p.RegistryOnly && !slices.Contains(m.Dirs, "/") {
		return m, nil, errors.New("this node does not use the shared root; take the snapshot on a node that does")
	}
	for _, dir := range p.Disks {
		if !slices.Contains(m.Dirs, dir) {
			return m, nil, fmt.Errorf("%q is not the mount point of a CFS disk; `ssi mounts` lists them", dir)
		}
	}
	return m, disks, nil
}

// request is that for the server of a directory. Of a node's state, with its keys, only the record of `ssi install`
// is taken.
func (s *Source) request(m *api.Snapshot, dir string) server.SnapshotRequest {
	r := server.SnapshotRequest{Dir: dir, Prefix: filesName, Exclude: slices.Clone(m.Exclude)}
	literal := regexp.QuoteMeta // whose backslashes are those of path.Match
	for _, state := range []string{s.StateDir, config.Default().StateDir} {
		state = literal(path.Clean(state))
		r.Exclude, r.Keep = append(r.Exclude, state+"/*"), append(r.Keep, state+"/install.*")
	}
	for _, other := range m.Dirs { // what lies under its mount
		r.Exclude = append(r.Exclude, literal(other))
	}
	return r
}

// begin fixes the point in time, see server.SnapshotRequest. The connections end with ctx.
func (s *Source) begin(ctx context.Context, m *api.Snapshot, disks []*disk) (view registry.View, err error) {
	for _, d := range disks {
		if d.Conn, err = s.Files.Snapshot(ctx, d.Mount, s.request(m, d.Dir)); err != nil {
			return view, d.failed(err)
		}
		context.AfterFunc(ctx, func() { _ = d.Conn.Close() })
	}
	for range 2 { // flush, and hold
		if err := step(disks); err != nil {
			return view, err
		}
	}
	if view, err = s.Cluster.Registry().View(ctx); err != nil {
		return view, err
	}
	m.Time, m.Revision = time.Now().UTC(), view.Revision()
	return view, step(disks)
}

// step has all servers take their next one, at the same time.
func step(disks []*disk) error {
	for _, d := range disks {
		d.Ask()
	}
	for _, d := range disks {
		if _, err := d.Next(); err != nil {
			return d.failed(err)
		}
	}
	return nil
}

func send(w io.Writer, m api.Snapshot, view registry.View, disks []*disk) error {
	if err := writeHead(w, m, view); err != nil {
		return err
	}
	for _, d := range disks {
		if _, err := d.WriteTo(w); err != nil {
			return d.failed(err)
		}
	}
	return nil
}
