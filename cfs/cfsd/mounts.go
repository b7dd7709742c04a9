package cfsd

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/cfs/client"
	"ssi/cfs/rpc"
	"ssi/cfs/server"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/special"
	"ssi/internal/sys"
)

// mount is a client that runs.
type mount struct {
	Mount
	client  *client.Client
	stop    context.CancelFunc
	leaving bool // guarded by daemon.mu
	left    sync.Once
}

// follow starts and ends servers and clients, as the plan says. One goroutine calls it.
func (d *daemon) follow() unserved {
	plan, wrong := d.current(), unserved{}
	exports, mounts := d.running()
	for name, m := range mounts {
		if now, ok := plan.Mount(name); !ok || now.Draining {
			d.mu.Lock()
			if !m.leaving {
				m.leaving = true
				d.wg.Go(func() { d.leave(m) })
			}
			d.mu.Unlock()
		}
	}
	for name, e := range exports {
		if now, ok := plan.Mount(name); e.stopping || !ok && mounts[name] == nil || ok && now.Disk == "" {
			e.stopping = true
			if e.stop(); !e.await(e.done) {
				e.conns.cut()
				wrong[name], wrong[name+diskSuffix] = StalledMessage, StalledMessage
				continue
			}
			delete(exports, name)
			d.mu.Lock()
			delete(d.exports, name)
			d.mu.Unlock()
		} else if !ok {
			wrong[name+diskSuffix] = "its server is still running"
		}
	}
	d.mu.Lock()
	maps.DeleteFunc(d.failed, func(name string, _ error) bool { _, ok := plan.Mount(name); return !ok })
	d.mu.Unlock()
	for _, m := range plan.Mounts {
		var err error
		if m.Disk != "" && exports[m.Name()] == nil {
			if err = d.startServer(m); err != nil {
				wrong[m.Name()] = err.Error()
			}
		}
		if err == nil && !m.Draining && mounts[m.Name()] == nil {
			err = d.startClient(m)
		}
		if err != nil {
			d.fail(m, err)
		}
	}
	return wrong
}

// fail notes what is wrong with a file system; nil: nothing any more.
func (d *daemon) fail(m Mount, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if old := d.failed[m.Name()]; err != nil && old == nil {
		d.log.Info("CFS", "op", "cfs", "dir", m.Dir, "err", err) // the node daemon warns, if it lasts
	}
	d.failed[m.Name()] = err
}

// crash ends the role for a client or server that cannot go on; the next life takes over.
func (d *daemon) crash(ctx context.Context, m Mount, err error) {
	if err != nil && ctx.Err() == nil {
		d.log.Error("CFS", "op", "cfs", "dir", m.Dir, "err", err)
		d.quit()
	}
}

func (d *daemon) startServer(m Mount) error {
	if m.Disk != "/" && !attached(m.Disk) { // a server of the empty directory would evict all clients
		return fmt.Errorf("serve %s: its disk is not mounted", m.Dir)
	}
	config := server.Config{Dir: m.Disk, Log: d.log.With("dir", m.Dir), Heirs: func() bool {
		now, _ := d.current().Mount(m.Name())
		return now.Shared.Reserved()
	}, Rejects: func() bool { return hasUnregisteredPath(m) }}
	if m.Shared.UUID != "" { // between two mounts here, another machine may have had it, and lost its power
		var st unix.Statx_t
		boot, err := sys.BootID()
		if err = errors.Join(err, unix.Statx(unix.AT_FDCWD, m.Disk, 0, unix.STATX_MNT_ID_UNIQUE, &st)); err != nil {
			return fmt.Errorf("serve %s: %w", m.Dir, err)
		}
		config.Boot = fmt.Sprint(boot, " ", st.Mnt_id)
	}
	ctx, stop := context.WithCancel(context.Background())
	config.Replicate = d.replicator(ctx, m)
	s, err := server.Open(config)
	if err != nil {
		stop()
		return fmt.Errorf("serve %s: %w", m.Dir, err)
	}
	e := &export{server: s, stop: stop, done: make(chan struct{}), conns: connections{open: map[net.Conn]bool{}},
		turn: make(chan struct{}, 1)}
	e.turn <- struct{}{}
	nodes, ended := s.Nodes(), make(chan struct{})
	e.nodes.Store(&nodes)
	d.wg.Go(func() {
		defer close(e.done)
		d.watchDisk(m, e, ended)
	})
	d.wg.Go(func() {
		defer close(ended)
		d.crash(ctx, m, s.Run(ctx))
	})
	d.mu.Lock()
	d.exports[m.Name()] = e
	d.mu.Unlock()
	d.sweep()
	return nil
}

func (d *daemon) startClient(m Mount) error {
	last := m // a client that leaves is not in the plan any more
	c, err := openClient(m, client.Config{Name: m.Name(), Keeper: d.keep, Log: d.log.With("dir", m.Dir),
		Root: m.Path(), Wake: d.hook.Wake,
		FlushPeers: func(ctx context.Context) error { return d.flushPeers(ctx, m.Name()) },
		Dial: func(ctx context.Context) (net.Conn, error) {
			conn, err := d.reach(ctx, &last)
			d.fail(last, err)
			return conn, err
		},
		Hook: func(ctx context.Context, h rpc.Handle, u special.Use, signalled <-chan struct{}) unix.Errno {
			u.File, u.Name = special.FileOf(m.Path(), h), path.Join(m.Dir, u.Name)
			return d.hook.Tell(ctx, u, signalled)
		},
		Disk: func(h rpc.Handle) (*os.File, error) {
			// Such an open keeps the disk mounted, so there are no more once somebody has wanted to move that.
			now, _ := d.current().Mount(m.Name())
			if exports, _ := d.running(); exports[m.Name()] != nil && now.Shared.UUID == "" {
				return exports[m.Name()].server.File(h)
			}
			return nil, os.ErrNotExist
		}})
	if err != nil {
		return fmt.Errorf("mount %s: %w", m.Dir, err)
	}
	if !c.Adopted() {
		m.detach() // one that is dead
	}
	if err := m.attach(c); err != nil {
		d.crash(context.Background(), m, err)
		return err
	}
	ctx, stop := context.WithCancel(context.Background())
	run := &mount{Mount: m, client: c, stop: stop}
	d.heeding.Lock()
	defer d.heeding.Unlock()
	if d.current().fences(m) {
		c.Fence()
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mounts[m.Name()] = run
	delete(d.failed, m.Name())
	if m.Dir == "/" && c.NeedsSyncListener() {
		d.wg.Go(func() { d.listenForSync(ctx, m) })
	}
	d.wg.Go(func() { d.crash(ctx, m, c.Run(ctx)) })
	return nil
}

// secondSuffix makes the place of a second mount. It is attached only so that it can be aborted, as a lab does.
const secondSuffix = ".second"

func (m Mount) attach(c *client.Client) (err error) {
	if c.Second() != nil {
		err = sys.Control(c.Second(), func(fd int) error { return Attach(fd, m.Path()+secondSuffix) })
	}
	return errors.Join(err, sys.Control(c.Mount(), func(fd int) error { return Attach(fd, m.Path()) }))
}

func (m Mount) detach() {
	Detach(m.Path())
	Detach(m.Path() + secondSuffix)
}

// dropAll drops what a client has had kept: who still waits for its file system gets an error.
func dropAll(keep *keeper.Client, name string) error {
	names, err := keep.Names(name)
	for _, name := range names {
		err = errors.Join(err, keep.Drop(name))
	}
	return err
}

// serve has the server of a file system serve a connection, after agree. With an error that is still the caller's.
func (d *daemon) serve(name string, peer id.Node, c net.Conn, agree func() error) error {
	exports, _ := d.running()
	e := exports[name]
	if e == nil || e.conns.muted() {
		return fmt.Errorf("node %d does not serve %.40q", d.current().Self, name)
	}
	if err := agree(); err != nil {
		return err
	}
	d.wg.Go(func() {
		e.conns.add(c)
		defer e.conns.remove(c)
		e.turn <- <-e.turn // a delayed eviction must not hit the peer's next incarnation
		err := e.server.Serve(peer, c)
		d.log.Debug("client connection closed", "op", "cfs", "peer", peer, "err", err)
	})
	return nil
}
