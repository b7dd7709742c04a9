package cfsd

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"reflect"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"
	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

// How often, at first and at last, the role is asked whether a file system is there.
const firstPoll, lastPoll = 2 * time.Millisecond, 100 * time.Millisecond

// Control is the node daemon's side of the role. Until there is a mount it neither keeps nor starts anything. Its
// methods are safe for concurrent use.
type Control struct {
	keep pid1

	mu      sync.Mutex
	flushes map[string]*semaphore.Weighted // see flushSlots
	plan    Plan
	lease   Lease // the latest
	kept    bool  // PID 1 has the plan, and runs the role
	// How many plans it was given, and how many of them the role is known to have read.
	written, heeded int
}

// pid1 is what Control needs of keeper.Client.
type pid1 interface {
	Put(name string, f *os.File) error
	Drop(name string) error
	Listen(name, network, addr string) (net.Listener, error)
	StartCFS() error
}

// NewControl goes on with the plan of an earlier daemon.
func NewControl(keep *keeper.Client, self id.Node) (*Control, error) {
	plan, err := readPlan(keep)
	if err != nil {
		return nil, err
	}
	c := &Control{keep: keep, plan: plan, kept: plan.Self != 0, written: 1, flushes: map[string]*semaphore.Weighted{}}
	if c.plan.Self = self; c.kept {
		err = keep.StartCFS() // that daemon may have ended before it asked
	}
	return c, err
}

// Plan is what the role was told. The caller changes nothing of it.
func (c *Control) Plan() Plan {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.plan
}

// Change changes the plan, of which change may replace the Nodes. The role follows it after Heed.
func (c *Control) Change(change func(*Plan)) (changed bool, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	next := c.plan
	next.Mounts = slices.Clone(next.Mounts)
	if change(&next); reflect.DeepEqual(next, c.plan) {
		return false, nil
	}
	if len(next.Mounts) > MaxMounts {
		return false, fmt.Errorf("a node can mount at most %d CFS file systems", MaxMounts)
	}
	if c.kept || len(next.Mounts) > 0 {
		if err := c.put(next); err != nil {
			return false, fmt.Errorf("configure the cfs daemon: %w", err)
		}
	}
	c.plan = next
	c.written++
	return true, nil
}

func (c *Control) put(p Plan) error {
	text, err := json.Marshal(p)
	if err != nil {
		return err
	}
	f, err := sys.MemoryFile("plan", 0, text)
	if err != nil {
		return err
	}
	if err := errors.Join(c.keep.Put(keeper.CFSPlan, f), f.Close()); err != nil || c.kept {
		return err
	}
	if err := makeDir(); err != nil {
		return err
	}
	if err := c.lease.publish(); err != nil { // a client that finds none would not notice that the node was paused
		return err
	}
	l, err := c.keep.Listen("cfs", "unix", socket) // calls wait there while the role starts
	if err != nil {
		return err
	}
	if err := errors.Join(l.Close(), unix.Chmod(socket, 0o600), c.keep.StartCFS()); err != nil {
		return err
	}
	c.kept = true
	return nil
}

// runs reports whether there is a role to ask.
func (c *Control) runs() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.kept
}

// Heed returns when the role has carried out the fence and the evictions of the plan, and has begun with the rest.
func (c *Control) Heed(ctx context.Context) error {
	c.mu.Lock()
	written, due := c.written, c.kept && c.heeded < c.written
	c.mu.Unlock()
	if !due {
		return nil
	}
	if err := call(ctx, methodHeed, struct{}{}, nil); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.heeded = max(c.heeded, written)
	return nil
}

// Follow returns when the role has started and ended its servers as the plan says, and fails if that of the file
// system with this name could not be started. It waits for a role that is started anew.
func (c *Control) Follow(ctx context.Context, name string) (err error) {
	if !c.runs() {
		return nil
	}
	for range retry.Until(ctx, firstPoll, lastPoll) {
		var wrong unserved
		if err = call(ctx, methodFollow, struct{}{}, &wrong); wrong[name] != "" {
			return errors.New(wrong[name])
		}
		if err == nil || errno.Is(err, errno.NotFound) { // a role of an earlier version
			return err
		}
	}
	return cmp.Or(err, context.Cause(ctx))
}

// Released reports whether the disk of a file system that has left the plan is detached and its server has ended.
func (c *Control) Released(ctx context.Context, m Mount) bool {
	return unix.Access(m.DiskPath(), unix.F_OK) != nil && c.Follow(ctx, m.Name()+diskSuffix) == nil
}

// AwaitServerEnd waits until the server of a file system that has left the plan has ended.
func (c *Control) AwaitServerEnd(ctx context.Context, m Mount) error {
	for range retry.Until(ctx, firstPoll, lastPoll) {
		if err := c.Follow(ctx, m.Name()+diskSuffix); err == nil || errno.Is(err, errno.NotFound) {
			return nil // an earlier version cannot tell
		}
	}
	return context.Cause(ctx)
}

// Edit changes a file system of the plan. It fails if there is none of the name.
func (c *Control) Edit(name string, edit func(*Mount)) error {
	found := false
	_, err := c.Change(func(p *Plan) {
		for i := range p.Mounts {
			if p.Mounts[i].Name() == name {
				edit(&p.Mounts[i])
				found = true
			}
		}
	})
	if err == nil && !found {
		err = fmt.Errorf("%s is no longer mounted on this node", name)
	}
	return err
}

// Want adds a file system to the plan, or gives it its disk, and waits until it is attached at its Path.
func (c *Control) Want(ctx context.Context, m Mount) error {
	_, err := c.Change(func(p *Plan) {
		if _, ok := p.Mount(m.Name()); ok && m.Disk == "" && (m.Dir != "/" || m.Source != "") { // it may have moved
			return
		}
		p.Mounts = append(slices.DeleteFunc(p.Mounts, func(o Mount) bool { return o.Name() == m.Name() }), m)
	})
	if err != nil {
		return err
	}
	for range retry.Until(ctx, firstPoll, lastPoll) {
		var s api.CFSStatus
		if err = c.Heed(ctx); err == nil {
			s, err = c.Status(ctx, false)
		}
		for _, is := range s.Mounts {
			if is.Name == m.Name() && is.Ready {
				return nil
			} else if is.Name == m.Name() && is.Error != "" {
				return errors.New(is.Error)
			}
		}
	}
	return errors.Join(err, context.Cause(ctx))
}

// Status is the file systems of the plan; with servers, these are asked too.
func (c *Control) Status(ctx context.Context, servers bool) (s api.CFSStatus, err error) {
	if !c.runs() {
		return api.CFSStatus{Mounts: []api.CFSMount{}}, nil
	}
	err = call(ctx, methodStatus, statusParams{servers}, &s)
	return s, err
}

// Who is the nodes that have to do with a file.
func (c *Control) Who(ctx context.Context, p api.CFSWhoParams) (users api.CFSUsers, err error) {
	if !c.runs() {
		return users, errno.New(errno.NotFound, "", c.Plan().Self, "no CFS file system is mounted")
	}
	err = call(ctx, methodWho, p, &users)
	return users, err
}

func call(ctx context.Context, method string, params, result any) error {
	c, err := api.DialPath(ctx, socket)
	if err == nil {
		err = c.Call(ctx, method, params, result)
		_ = c.Close()
	}
	// What the client of the socket says is of the node daemon.
	if e := (*errno.Error)(nil); errors.As(err, &e) && e.Node == 0 && e.Op != "" {
		return errno.New(e.Kind, "", 0, "the cfs daemon does not answer; it restarts automatically if it has crashed")
	}
	return err
}

// Accept gives the role the connection of another node, and returns when that is authenticated or refused.
func (c *Control) Accept(ctx context.Context, conn *net.TCPConn) error {
	if !slices.ContainsFunc(c.Plan().Mounts, func(m Mount) bool { return m.Disk != "" }) {
		return errors.New("CFS connection refused: this node serves no CFS file system")
	}
	client, err := api.DialPath(ctx, socket)
	if err != nil {
		return fmt.Errorf("contact the cfs daemon: %w", err)
	}
	defer func() { _ = client.Close() }()
	up, err := client.Upgrade(ctx, methodAccept, struct{}{}, nil)
	if err != nil {
		return fmt.Errorf("contact the cfs daemon: %w", err)
	}
	defer context.AfterFunc(ctx, func() { _ = up.Close() })()
	if err := sys.Control(conn, func(fd int) error {
		_, _, err := up.(passing).WriteMsgUnix([]byte{0}, unix.UnixRights(fd), nil)
		return err
	}); err != nil {
		return fmt.Errorf("contact the cfs daemon: %w", err)
	}
	return readRefusal(up)
}

// passing is what an upgraded connection of package api can do beside.
type passing interface {
	ReadMsgUnix(b, oob []byte) (n, oobn, flags int, addr *net.UnixAddr, err error)
	WriteMsgUnix(b, oob []byte, addr *net.UnixAddr) (n, oobn int, err error)
}
