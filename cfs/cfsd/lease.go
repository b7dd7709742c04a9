package cfsd

import (
	"context"
	"errors"
	"io/fs"
	"math"
	"os"
	"time"

	"ssi/cfs/client"
	"ssi/cfs/holder"
	"ssi/internal/id"
	"ssi/internal/sys"
	"ssi/internal/whole"
	"ssi/internal/wire"
)

const (
	// leaseFile has the node's Lease. It is written before the first mount, and at each renewal after that.
	leaseFile = Dir + "/.lease"
	// minWakeTime is how long the daemon can stay stopped while its lease is about to end, or has ended.
	minWakeTime = 50 * time.Millisecond

	methodTroubles = "ssi.cfsd.Troubles" // nothing → Troubles
	methodDismiss  = "ssi.cfsd.Dismiss"  // Session → nothing
)

// Lease is the node's membership lease. The cluster does not declare this incarnation dead before Until, and servers
// evict only dead nodes.
type Lease struct {
	Incarnation id.Incarnation
	Until       time.Duration // a sys.Boottime
	Length      time.Duration // from a renewal to Until
}

// Renew publishes the lease to the clients. If the node has none yet, it keeps the lease for the first.
func (c *Control) Renew(l Lease) error {
	c.mu.Lock()
	c.lease = l
	runs := c.kept
	c.mu.Unlock()
	if !runs {
		return nil
	}
	return l.publish()
}

// publish does nothing for the zero Lease.
func (l Lease) publish() error {
	if l == (Lease{}) {
		return nil
	}
	return whole.Write(leaseFile, 0o600, wire.Append(nil, l))
}

// loadLease reads what Renew has published.
func loadLease() (l Lease, _ error) {
	text, err := os.ReadFile(leaseFile)
	if err == nil && !wire.Decode(text, &l) {
		err = errors.New(leaseFile + " is malformed")
	}
	return l, err
}

// enrol subjects the client of a file system to the node's lease.
func (d *daemon) enrol(m Mount) {
	_, mounts := d.running()
	run := mounts[m.Name()]
	if run == nil { // it has left
		return
	}
	run.client.Join(&d.clients, func() client.Lease {
		plan := d.current()
		if now, ok := plan.Mount(m.Name()); ok {
			m = now
		}
		if m.Node == plan.Self && m.To == 0 && !m.Shared.Reserved() { // no server evicts its own node
			return client.Lease{}
		}
		return d.readLease()
	})
}

// readLease returns the published lease. It also sets the alarm that gives this process the CPU at the end of the
// lease: nobody else can withdraw mapped pages.
func (d *daemon) readLease() client.Lease {
	l, err := loadLease()
	if errors.Is(err, fs.ErrNotExist) { // earlier releases of the node daemon publish none
		return client.Lease{}
	}
	now := sys.Boottime()
	if err != nil || d.wake.Set(max(l.Until, now+minWakeTime)) != nil {
		return client.Lease{Incarnation: math.MaxUint64} // expired
	}
	return client.Lease{Incarnation: uint64(l.Incarnation), Left: l.Until - now, Length: l.Length}
}

func (d *daemon) publishHolders(list holder.List) {
	if err := list.Publish(); err != nil {
		d.log.Warn("cannot publish the holders of lost locks", "op", "cfs", "err", err)
	}
}

// lostClaims returns the holders of lost locks in /dev/shm.
func (d *daemon) lostClaims() (lost []holder.Set, _ error) {
	l, err := loadLease()
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		lost, err = holder.LostClaims(uint64(l.Incarnation))
	}
	if logged := d.claimsFailed.Swap(err != nil); err != nil && !logged {
		d.log.Warn("cannot read the /dev/shm locks; file changes are blocked", "op", "cfs", "err", err)
	}
	return lost, err
}

// enforceClaims serves api.MethodEnforceClaims.
func (d *daemon) enforceClaims(ctx context.Context, _ struct{}) (_ struct{}, err error) {
	_, mounts := d.running()
	for _, m := range mounts {
		err = errors.Join(err, m.client.EnforceLostLocks(ctx))
	}
	return struct{}{}, err
}

// Session names the session of a node with a server of this node.
type Session struct {
	Name string  `json:"name"` // of the file system
	Node id.Node `json:"node"`
}

// Troubles is what the node daemon has to resolve or report.
type Troubles struct {
	Unresponsive []Session `json:"unresponsive"` // see server.Server.Unresponsive
	LostLocks    []int     `json:"lost_locks"`   // see client.Client.LostLocks

	// Stalled tells how long the disks that do not respond have completed no request, by file system name.
	Stalled map[string]time.Duration `json:"stalled,omitempty"`
}

// StalledMessage describes a disk in Troubles.Stalled.
const StalledMessage = "the disk does not respond"

// Troubles asks the servers and clients of this node.
func (c *Control) Troubles(ctx context.Context) (t Troubles, err error) {
	if c.runs() {
		err = call(ctx, methodTroubles, struct{}{}, &t)
	}
	return t, err
}

func (d *daemon) troubles(context.Context, struct{}) (t Troubles, _ error) {
	exports, mounts := d.running()
	t.Stalled = map[string]time.Duration{}
	for name, e := range exports {
		if e.stalled() {
			t.Stalled[name] = time.Duration(e.silent.Load())
		}
		for _, node := range d.unresponsive(e) {
			t.Unresponsive = append(t.Unresponsive, Session{name, node})
		}
	}
	for _, m := range mounts {
		t.LostLocks = append(t.LostLocks, m.client.LostLocks()...)
	}
	return t, nil
}

// Dismiss ends a session whose node has confirmed that it no longer has the file system.
func (c *Control) Dismiss(ctx context.Context, s Session) error {
	return call(ctx, methodDismiss, s, nil)
}

func (d *daemon) dismiss(_ context.Context, s Session) (struct{}, error) {
	if exports, _ := d.running(); exports[s.Name] != nil {
		d.withServer(exports[s.Name], func() { exports[s.Name].server.Dismiss(s.Node) }) // the node daemon retries
	}
	return struct{}{}, nil
}
