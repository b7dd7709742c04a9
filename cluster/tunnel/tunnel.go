// Package tunnel uses WireGuard to encrypt kernel traffic between nodes, such as NFS. ssi's own traffic uses TLS.
//
// Run creates the interface Name, publishes its public key in the registry, and configures the live members as
// peers. A node that is declared dead or revoked is removed immediately. Each node's address is derived from its
// number and the cluster (Addr), and only the holder of that node's key can send from it. Reach waits until a node
// is reachable.
//
// Run is the only goroutine. It returns when its context is canceled and leaves the interface in place, so
// connections survive a daemon restart. There are no locks. Limits: one peer per node.
package tunnel

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/wgctrl"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"ssi/cluster"
	"ssi/cluster/member"
	"ssi/cluster/registry"
	"ssi/internal/id"
	"ssi/internal/retry"
)

const (
	// Name is that of the interface.
	Name = "ssi-wg"
	// Port is the UDP port on which all nodes listen.
	Port = 51985

	keyPrefix = "/sys/tunnel/"  // below it, by the number of a node: record
	writeTime = 5 * time.Second // for a change of the registry
	overhead  = 80              // bytes that a packet gets longer, over IPv6
	usualMTU  = 1500            // of Ethernet
	leastMTU  = 1280            // of IPv6 (RFC 8200, section 5)

	// keepAlive has a node speak to a new peer at once, and keeps firewalls open.
	keepAlive = 25 * time.Second

	firstPause, lastPause = time.Second, 30 * time.Second // after a failure
	lookTime              = 50 * time.Millisecond         // between two looks at whether a peer has answered
)

// record is what a node tells the others.
type record struct {
	Key wgtypes.Key `json:"key"` // the public one
}

// Addr is the address of a node in the tunnel, in a network that each cluster has for itself (RFC 4193).
func Addr(clusterID string, n id.Node) netip.Addr {
	sum := sha256.Sum256([]byte("ssi tunnel " + clusterID))
	a := [16]byte{0: 0xfd, 14: byte(n >> 8), 15: byte(n)}
	copy(a[1:8], sum[:])
	return netip.AddrFrom16(a)
}

// Run keeps the tunnel until ctx ends; load loads a module of the kernel. ready is called once, when others can reach
// this node by it; failed with what is tried again.
func Run(ctx context.Context, c *cluster.Cluster, load func(module string) error, ready func(), failed func(error)) {
	for range retry.Until(ctx, firstPause, lastPause) {
		err := load("wireguard")
		if err == nil {
			err = run(ctx, c, ready)
		}
		if ctx.Err() != nil {
			return
		}
		failed(fmt.Errorf("the tunnel between the nodes: %w", err))
	}
}

func run(ctx context.Context, c *cluster.Cluster, ready func()) error {
	view, _ := c.Members().Get()
	mtu, err := mtuOf(view, c.Self())
	if err != nil {
		return err
	}
	if err := makeLink(Addr(c.Identity().ID, c.Self()), mtu); err != nil {
		return err
	}
	wg, err := wgctrl.New()
	if err != nil {
		return err
	}
	defer func() { _ = wg.Close() }()
	own, err := ownKey(wg)
	if err != nil {
		return err
	}
	if err := publish(ctx, c, own.PublicKey()); err != nil {
		return err
	}
	ready()
	for {
		_, written := c.Revision().Get()
		view, changed := c.Members().Get()
		device, err := wg.Device(Name)
		if err != nil {
			return err
		}
		want := wanted(view, c.Self(), c.Identity().ID, func(n id.Node) (wgtypes.Key, bool) {
			key, ok := keyOf(c.Registry().Stale(), n)
			return key, ok && !c.ShutOut(n) // before it is declared dead
		})
		if change := changes(device.Peers, want); len(change) > 0 {
			if err := wg.ConfigureDevice(Name, wgtypes.Config{Peers: change}); err != nil {
				return err
			}
		}
		select {
		case <-ctx.Done():
			return nil
		case <-written:
		case <-changed:
		}
	}
}

// Reach waits until a node answers, or ctx ends. What is sent before both have each other's key is lost, and TCP takes
// seconds until it sends that again.
func Reach(ctx context.Context, clusterID string, n id.Node) error {
	wg, err := wgctrl.New()
	if err != nil {
		return err
	}
	defer func() { _ = wg.Close() }()
	tick := time.NewTicker(lookTime)
	defer tick.Stop()
	for {
		device, err := wg.Device(Name)
		if err != nil {
			return err
		}
		if answered(device.Peers, Addr(clusterID, n)) {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("node %d does not answer at UDP port %d (check for a firewall): %w", n, Port,
				context.Cause(ctx))
		case <-tick.C:
		}
	}
}

// answered reports whether the peer with this address has ended a handshake.
func answered(peers []wgtypes.Peer, at netip.Addr) bool {
	return slices.ContainsFunc(peers, func(p wgtypes.Peer) bool {
		return !p.LastHandshakeTime.IsZero() &&
			slices.ContainsFunc(p.AllowedIPs, func(n net.IPNet) bool { return n.IP.Equal(at.AsSlice()) })
	})
}

// mtuOf is the MTU of the tunnel: what fits into that of the interface over which the nodes talk. Nodes may have
// different ones: TCP, which NFS uses, agrees on the smaller.
func mtuOf(view *member.View, self id.Node) (int, error) {
	mtu := usualMTU
	for _, n := range view.Nodes {
		at, err := netip.ParseAddrPort(n.Info.Addr)
		if n.Node != self || err != nil {
			continue
		}
		addrs, err := netlink.AddrList(nil, netlink.FAMILY_ALL)
		if err != nil {
			return 0, fmt.Errorf("addresses of this machine: %w", err)
		}
		for _, a := range addrs {
			if !a.IP.Equal(at.Addr().Unmap().AsSlice()) {
				continue
			}
			link, err := netlink.LinkByIndex(a.LinkIndex)
			if err != nil {
				return 0, fmt.Errorf("interface of %s: %w", a.IP, err)
			}
			mtu = link.Attrs().MTU
		}
	}
	return max(mtu-overhead, leastMTU), nil
}

// makeLink makes the interface, or finds that of an earlier daemon.
func makeLink(own netip.Addr, mtu int) error {
	link, err := netlink.LinkByName(Name)
	if errors.As(err, new(netlink.LinkNotFoundError)) {
		if err = netlink.LinkAdd(&netlink.Wireguard{Name: Name}); err != nil {
			return fmt.Errorf("create a WireGuard interface: %w", err)
		}
		link, err = netlink.LinkByName(Name)
	}
	if err == nil && link.Attrs().MTU != mtu {
		err = netlink.LinkSetMTU(link, mtu)
	}
	if err != nil {
		return err
	}
	// The address is there at once: nobody else can have it.
	addr := &netlink.Addr{IPNet: &net.IPNet{IP: own.AsSlice(), Mask: net.CIDRMask(64, 128)}, Flags: unix.IFA_F_NODAD}
	if err := netlink.AddrReplace(link, addr); err != nil {
		return fmt.Errorf("give it the address %s: %w", own, err)
	}
	return netlink.LinkSetUp(link)
}

// ownKey is the private key that the interface has, or gets.
func ownKey(wg *wgctrl.Client) (wgtypes.Key, error) {
	device, err := wg.Device(Name)
	if err != nil {
		return wgtypes.Key{}, err
	}
	if device.PrivateKey != (wgtypes.Key{}) && device.ListenPort == Port {
		return device.PrivateKey, nil
	}
	key, err := wgtypes.GeneratePrivateKey()
	if err != nil {
		return key, err
	}
	port := Port
	return key, wg.ConfigureDevice(Name, wgtypes.Config{PrivateKey: &key, ListenPort: &port})
}

func publish(ctx context.Context, c *cluster.Cluster, public wgtypes.Key) error {
	if now, ok := keyOf(c.Registry().Stale(), c.Self()); ok && now == public {
		return nil
	}
	b, err := json.Marshal(record{public})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, writeTime)
	defer cancel()
	_, err = c.Registry().Put(ctx, true, keyPrefix+c.Self().String(), b, 0)
	return err
}

// keyOf is the public key of a node.
func keyOf(view registry.View, n id.Node) (wgtypes.Key, bool) {
	e, err := view.Get(keyPrefix + n.String())
	if err != nil {
		return wgtypes.Key{}, false
	}
	var r record
	err = json.Unmarshal(e.Value, &r)
	return r.Key, err == nil && r.Key != wgtypes.Key{}
}

// peer is another node as WireGuard has to know it.
type peer struct {
	endpoint *net.UDPAddr
	inside   net.IPNet
}

// wanted is the peers of a node, by their keys.
func wanted(view *member.View, self id.Node, clusterID string,
	key func(id.Node) (wgtypes.Key, bool)) map[wgtypes.Key]peer {
	all := map[wgtypes.Key]peer{}
	for _, n := range view.Nodes {
		if n.Node == self || !n.State.Alive() || n.Info.Witness {
			continue
		}
		at, err := netip.ParseAddrPort(n.Info.Addr)
		k, ok := key(n.Node)
		if err != nil || !ok {
			continue // it joins, or has a name instead of an address: then it speaks first
		}
		all[k] = peer{net.UDPAddrFromAddrPort(netip.AddrPortFrom(at.Addr().Unmap(), Port)),
			net.IPNet{IP: Addr(clusterID, n.Node).AsSlice(), Mask: net.CIDRMask(128, 128)}}
	}
	return all
}

// changes makes of the peers that there are those that are wanted, and leaves alone what stays.
func changes(now []wgtypes.Peer, want map[wgtypes.Key]peer) []wgtypes.PeerConfig {
	var list []wgtypes.PeerConfig
	alive := keepAlive
	there := map[wgtypes.Key]bool{}
	for _, p := range now {
		if _, ok := want[p.PublicKey]; !ok {
			list = append(list, wgtypes.PeerConfig{PublicKey: p.PublicKey, Remove: true})
		}
		there[p.PublicKey] = true
	}
	for k, p := range want {
		if !there[k] {
			list = append(list,
				wgtypes.PeerConfig{PublicKey: k, Endpoint: p.endpoint, PersistentKeepaliveInterval: &alive,
					ReplaceAllowedIPs: true, AllowedIPs: []net.IPNet{p.inside}})
		}
	}
	return list
}
