package rexec

import (
	"context"
	"encoding/binary"
	"log/slog"
	"net"
	"path/filepath"
	"sync"

	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/vproc/steer"
)

// EngineConfig configures an Engine.
type EngineConfig struct {
	Node   id.Node
	RunDir string
	Host   Host
	Log    *slog.Logger
	Lock   sync.Locker      // guards the table of arriving groups
	Tasks  *sync.WaitGroup  // owns the goroutines that outlive a connection
	Notify func(msg []byte) // sends a control message to the node daemon, without blocking

	// Context opens the mount namespace and root with a node's /dev; see rexec.DaemonConfig. It may be nil.
	Context func(context.Context, id.Node) (ns, root int, err error)
}

// Engine performs migrations in rexecd, as both source and target.
type Engine struct {
	ctx       context.Context
	c         EngineConfig
	log       *slog.Logger
	steering  *steer.Steering
	pages     *pages
	companies map[string]*company // by image.Process.Set
}

// NewEngine returns an Engine that works until ctx ends. It reactivates the sockets that a previous rexecd was
// migrating. To shut it down, call Disconnect, wait for c.Tasks, and call Close.
func NewEngine(ctx context.Context, c EngineConfig) *Engine {
	e := &Engine{ctx: ctx, c: c, log: c.Log, companies: map[string]*company{}}
	e.pages = newPages(e)
	e.steering = steer.New(steer.Config{Node: c.Node, Log: c.Log, Connect: func(owner id.Node) {
		c.Notify(note(noteTunnel, binary.BigEndian.AppendUint16(nil, uint16(owner))...))
	}, Leaving: proc.Notes{Dir: filepath.Join(c.RunDir, "leaving")}})
	if err := e.steering.Revive(); err != nil {
		e.log.Error("sockets that an earlier daemon was moving", "op", "migrate", "err", err)
	}
	return e
}

// Recover takes over the post-copy state that a previous rexecd left in the file descriptor store.
func (d *Engine) Recover(keep *keeper.Client) error { return d.pages.Recover(keep) }

// Serve serves a connection from the node daemon. If its type is unrelated to migration, Serve returns false and
// leaves the connection untouched.
func (d *Engine) Serve(connType byte, node id.Node, conn net.Conn) bool {
	switch connType {
	case forOrder:
		d.carryOut(conn)
	case forArrival:
		d.arrive(node, conn)
	case forGuests:
		widen(conn)
		d.steering.ServeGuests(node, conn)
	case forOwner:
		widen(conn)
		d.steering.ServeOwner(node, conn)
	case forLoan:
		widen(conn)
		d.pages.Serve(node, conn)
	case forPull:
		d.pages.dialed(node, conn)
	default:
		return false
	}
	return true
}

// ProcessExited must be called when a process with another node's PID has exited here or migrated away.
func (d *Engine) ProcessExited() { d.steering.Ended() }

// NodeDown stops socket forwarding and post-copy for a node that has left the cluster.
func (d *Engine) NodeDown(node id.Node) {
	d.steering.NodeDown(node)
	d.pages.NodeDown(node)
}

// InUse reports whether any process depends on socket forwarding or post-copy.
func (d *Engine) InUse() bool { return d.steering.InUse() || d.pages.InUse() }

// Disconnect closes the tunnels and page streams, so that the Serve calls for them return.
func (d *Engine) Disconnect() {
	d.steering.HangUp()
	d.pages.Close()
}

// Close releases the remaining resources.
func (d *Engine) Close() { d.steering.Close() }
