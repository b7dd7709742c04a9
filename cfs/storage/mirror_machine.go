package storage

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"ssi/cfs/cfsd"
	"ssi/cfs/drbd"
	"ssi/cfs/internal/catalog"
	"ssi/cfs/mirror"
	"ssi/cfs/mounts"
	"ssi/cluster/registry"
	"ssi/cluster/tunnel"
	"ssi/internal/id"
	"ssi/internal/retry"
)

// legMachine implements mirror.Machine with DRBD and the registry.
type legMachine struct {
	set *mirrorSet
	drbd.Device
}

func (legMachine) Now() time.Time { return time.Now() }

func (legMachine) Random() uint64 { return rand.Uint64() }

func (m legMachine) Alive(n id.Node) bool { return m.set.cluster.Members().Load().Get(n).State.Alive() }

func (m legMachine) Read() (mirror.Record, error) {
	all, err := readMirrors(m.set.cluster.Registry().Stale())
	return all[m.Device-firstMinor], err
}

func (m legMachine) Write(ctx context.Context, r mirror.Record) (uint64, error) {
	b, err := json.Marshal(r.Mirror)
	if err != nil {
		return 0, err
	}
	return m.set.catalog.Swap(ctx, mirrorKey(r.Minor), r.Revision, registry.PutOp(mirrorKey(r.Minor), b, 0))
}

func (m legMachine) Mark() mirror.Mark { return cfsd.ReadMark(m.Device) }

func (m legMachine) SetMark(mark mirror.Mark) error { return cfsd.WriteMark(m.Device, mark) }

// State returns an error if another program owns the device.
func (m legMachine) State() (drbd.State, error) {
	s, err := m.Device.State()
	if s.IsUp() && !drbd.Prepared() {
		err = drbd.ErrForeign
	}
	return s, err
}

func (m legMachine) Examine(device string) (drbd.Disk, error) {
	m.set.settle() // disk drivers are loaded only after this call
	if err := m.set.load("drbd"); err != nil {
		return drbd.Disk{}, fmt.Errorf("load the module drbd: %w", err)
	} else if err := drbd.Prepare(); err != nil {
		return drbd.Disk{}, err
	}
	disk, err := drbd.Examine(device)
	if err == nil && disk.Empty() {
		err = checkBlank(device, "drbd")
	}
	return disk, err
}

func (m legMachine) Connect(ctx context.Context, peer id.Node) error {
	own, inTunnel, err := m.set.kernelAddress(ctx)
	if err != nil {
		return err
	}
	peerAddrs := m.set.network.Addrs(m.set.cluster.Members().Load().Get(peer), inTunnel)
	if len(peerAddrs) == 0 {
		return fmt.Errorf("node %d is configured with a host name, but the kernel needs an IP address", peer)
	}
	secret, err := m.set.cluster.Registry().Stale().Get(keyMirrorSecret)
	if err != nil {
		return err
	}
	self, port := m.set.cluster.Self(), uint16(firstPort+m.Device-firstMinor)
	// DRBD accepts a connection from any address, also from a node that has been replaced.
	return m.Device.Connect(ctx, netip.AddrPortFrom(own, port), netip.AddrPortFrom(peerAddrs[0], port),
		fmt.Sprintf("%s %d %d %d", secret.Value, port, min(self, peer), max(self, peer)))
}

func (m legMachine) Depose(ctx context.Context, dir string) error {
	ctx, cancel := context.WithTimeout(ctx, setupTimeout)
	defer cancel()
	m.set.log.Warn("this node is no longer the primary of a mirror", "op", "mirror", "dir", dir)
	disk, mounted := m.mounted()
	err := m.Mute(ctx)
	if err == nil {
		err = m.abort(ctx)
	}
	if err != nil || !mounted {
		return err
	}
	for range retry.Until(ctx, legPollInterval, legPollInterval) { // until the cfs daemon sees that I/O has resumed
		if troubles, _ := m.set.daemon.Troubles(ctx); troubles.Stalled[disk.Name()] == 0 {
			break
		}
	}
	return stopServing(ctx, m.set.daemon, catalog.FromPlan(disk))
}

func (m legMachine) Mute(ctx context.Context) error {
	if disk, mounted := m.mounted(); mounted {
		if err := m.set.daemon.Mute(ctx, disk.Name()); err != nil {
			return fmt.Errorf("cannot stop the disk's server: %w", err)
		}
	}
	return nil
}

// mounted returns the file system that this node has mounted from the mirror.
func (m legMachine) mounted() (cfsd.Mount, bool) {
	for _, p := range m.set.daemon.Plan().Mounts {
		if device, _ := os.Readlink(filepath.Join(mounts.DeviceDir, p.Name())); device == m.Path() {
			return p, true
		}
	}
	return cfsd.Mount{}, false
}

// blockUserAccess prevents users other than root from reaching the mirror ports in the tunnel. DRBD checks its secret
// only while connecting, so a process that reached both legs could relay the handshake and then read and write data.
func (ms *mirrorSet) blockUserAccess() error {
	rule := netlink.NewRule()
	rule.Priority, rule.Type, rule.IPProto = firstPort, unix.FR_ACT_PROHIBIT, unix.IPPROTO_TCP
	rule.Dst = &net.IPNet{IP: tunnel.Addr(ms.cluster.Identity().ID, 0).AsSlice(), Mask: net.CIDRMask(64, 128)}
	rule.Dport = netlink.NewRulePortRange(firstPort, firstPort+maxMirrors-1)
	rule.UIDRange = netlink.NewRuleUIDRange(1, math.MaxUint32-1)
	if err := netlink.RuleAdd(rule); err != nil && !errors.Is(err, unix.EEXIST) && !errors.Is(err, unix.EAFNOSUPPORT) {
		return fmt.Errorf("add a routing rule to block user access to mirror ports: %w", err)
	}
	return nil
}
