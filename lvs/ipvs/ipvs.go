// Package ipvs implements table.Forwarder with the kernel's IP Virtual Server, configured over generic netlink.
//
// The director and all its potential successors have the same services. The director's sync daemon replicates its
// connections to these backups, which forward nothing (backup_only) until one of them takes over. Backends can
// send the same messages (announce.go).
//
// A TCP server that is removed from the table keeps its connections, with weight 0, as long as its node is alive,
// because a program may close its listener and continue serving. A later Apply removes the server.
//
// The package has no goroutines. Kernel.mu is a leaf lock that guards all state. The kernel has one pair of sync
// daemons per network namespace, so no other program can use IPVS alongside this package.
//
// The package must never remove a service that it did not create, or keep services on a node that is neither director
// nor backup.
package ipvs

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/netip"
	"os"
	"slices"
	"sync"

	"github.com/cloudflare/ipvs"
	"github.com/cloudflare/ipvs/netmask"

	"ssi/internal/id"
	"ssi/lvs/table"
)

const (
	scheduler = "wlc" // weighted least connection
	// mark tells our services from those of others. It is their time of persistence, which they do not use.
	mark = 1985
)

// Modules are those that the kernel needs.
func Modules() []string { return []string{"ip_vs", "ip_vs_" + scheduler} }

// Loaded reports whether the kernel has IPVS now.
func Loaded() bool {
	_, err := os.Stat(sysctls)
	return err == nil
}

// Kernel is the IPVS of this network namespace.
type Kernel struct {
	alive func(id.Node) bool

	mu       sync.Mutex
	client   ipvs.Client
	role     Role
	services map[service]servers // as the kernel has them
}

// service is a port of one virtual address.
type service struct {
	vip netip.Addr
	table.Service
}

type servers map[netip.Addr]server

type server struct {
	node   id.Node // 0: an earlier daemon has added it
	weight uint32
	method ipvs.ForwardType
}

// Open takes over what an earlier daemon has left, and changes nothing. alive tells whether a node is a member.
// SetRole comes before the first Apply.
func Open(alive func(id.Node) bool) (*Kernel, error) {
	client, err := ipvs.New()
	if err != nil {
		return nil, fmt.Errorf("IPVS: %w", err)
	}
	k := &Kernel{alive: alive, client: client, services: map[service]servers{}}
	if err := k.adopt(); err != nil {
		return nil, errors.Join(fmt.Errorf("IPVS: read the services: %w", err), client.(io.Closer).Close())
	}
	return k, nil
}

func (k *Kernel) adopt() error {
	all, err := k.client.Services()
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for _, found := range all {
		if found.Timeout != mark || found.Flags&ipvs.ServicePersistent != 0 {
			continue
		}
		s := service{found.Address, table.Service{Proto: table.Proto(found.Protocol), Port: found.Port}}
		dests, err := k.destinations(s)
		if err != nil {
			return err
		}
		k.services[s] = servers{}
		for _, d := range dests {
			k.services[s][d.Address] = server{weight: d.Weight, method: d.FwdMethod}
		}
	}
	return nil
}

func (s service) family() ipvs.AddressFamily {
	if s.vip.Is4() {
		return ipvs.INET
	}
	return ipvs.INET6
}

func (s service) kernel() ipvs.Service {
	return ipvs.Service{Family: s.family(), Address: s.vip, Protocol: ipvs.Protocol(s.Proto), Port: s.Port,
		Netmask: netmask.MaskFrom(s.vip.BitLen(), s.vip.BitLen()), Scheduler: scheduler, Timeout: mark}
}

func (s service) destination(addr netip.Addr, to server) ipvs.Destination {
	return ipvs.Destination{Family: s.family(), Address: addr, Port: s.Port, Weight: to.weight, FwdMethod: to.method}
}

func (k *Kernel) destinations(s service) ([]ipvs.DestinationExtended, error) {
	all, err := k.client.Destinations(s.kernel())
	return all, absent(err)
}

// absent is err, unless that says that there is no such thing.
func absent(err error) error {
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, errNoSuch) {
		return nil
	}
	return err
}

// Apply makes t what is forwarded for vip.
func (k *Kernel) Apply(vip netip.Addr, t table.Table) (failed error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.role == (Role{}) {
		return errors.New("IPVS: this node is neither director nor backup")
	}
	set := func(s service) {
		if err := k.set(s, t[s.Service]); err != nil {
			failed = cmp.Or(failed, fmt.Errorf("IPVS: port %s of %s: %w", s.Service, vip, err))
		}
	}
	for s := range k.services {
		if _, wanted := t[s.Service]; s.vip == vip && !wanted {
			set(s)
		}
	}
	for s := range t {
		set(service{vip, s})
	}
	if failed != nil { // somebody may have changed the kernel's: the next try knows
		clear(k.services)
		_ = k.adopt()
	}
	return failed
}

// set gives a service its servers.
func (k *Kernel) set(s service, all []table.Server) (failed error) {
	wanted := servers{}
	for _, to := range all {
		method, gets := ipvs.DirectRoute, s.vip
		if k.role.Masquerade {
			method, gets = ipvs.Masquerade, to.Addr
		}
		switch sameVersion := to.Addr.Is4() == s.vip.Is4(); {
		case !sameVersion && !to.DualStack:
			failed = fmt.Errorf("node %d has no address of that IP version on its interconnect or in that network",
				to.Node)
		case sameVersion && (!to.Bound.IsValid() || to.Bound == gets):
			wanted[to.Addr] = server{to.Node, uint32(to.Weight), method}
		}
	}
	if k.services[s] == nil && len(wanted) > 0 {
		if err := k.client.CreateService(s.kernel()); err != nil {
			return err
		}
		k.services[s] = servers{}
	}
	has := k.services[s]
	for addr, to := range wanted {
		failed = cmp.Or(failed, k.put(s, addr, to))
	}
	for addr := range has {
		if _, stays := wanted[addr]; !stays {
			failed = cmp.Or(failed, k.drain(s, addr))
		}
	}
	if has != nil && len(has) == 0 {
		failed = cmp.Or(failed, k.remove(s))
	}
	return failed
}

// put adds or changes a server.
func (k *Kernel) put(s service, addr netip.Addr, to server) error {
	was, there := k.services[s][addr]
	var err error
	switch {
	case !there:
		err = k.client.CreateDestination(s.kernel(), s.destination(addr, to))
	case was != to:
		err = k.client.UpdateDestination(s.kernel(), s.destination(addr, to))
	}
	if err == nil {
		k.services[s][addr] = to
	}
	return err
}

// drain gives a server no new connections, and removes it if it has none that could go on.
func (k *Kernel) drain(s service, addr netip.Addr) error {
	to := k.services[s][addr]
	if to.weight = 0; s.Proto == table.TCP && (to.node == 0 || k.alive(to.node)) {
		if err := k.put(s, addr, to); err != nil {
			return err
		}
		all, err := k.destinations(s)
		if err != nil || slices.ContainsFunc(all, func(d ipvs.DestinationExtended) bool {
			return d.Address == addr && d.ActiveConnections+d.InactiveConnections > 0 // the latter may be half closed
		}) {
			return err
		}
	}
	if err := absent(k.client.RemoveDestination(s.kernel(), s.destination(addr, to))); err != nil {
		return err
	}
	delete(k.services[s], addr)
	return nil
}

func (k *Kernel) remove(s service) error {
	err := absent(k.client.RemoveService(s.kernel()))
	if err == nil {
		delete(k.services, s)
	}
	return err
}

// Keep removes the services of all addresses but these.
func (k *Kernel) Keep(vips []netip.Addr) (failed error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for s := range k.services {
		if slices.Contains(vips, s.vip) {
			continue
		}
		if err := k.remove(s); err != nil {
			failed = cmp.Or(failed, fmt.Errorf("IPVS: remove port %s of %s: %w", s.Service, s.vip, err))
		}
	}
	return failed
}

// Stats is the sum for all addresses. With direct routing the kernel sees nothing of the answers.
func (k *Kernel) Stats() (table.Stats, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	stats := table.Stats{}
	for s, has := range k.services {
		all, err := k.destinations(s)
		if err != nil {
			return nil, fmt.Errorf("IPVS: port %s of %s: %w", s.Service, s.vip, err)
		}
		if stats[s.Service] == nil {
			stats[s.Service] = map[id.Node]table.Traffic{}
		}
		for _, d := range all {
			n, c := has[d.Address].node, d.Stats64
			t := stats[s.Service][n]
			stats[s.Service][n] = table.Traffic{Active: t.Active + uint64(d.ActiveConnections),
				Conns: t.Conns + c.Connections, ConnRate: t.ConnRate + c.ConnectionRate,
				InBytes: t.InBytes + c.IncomingBytes, InRate: t.InRate + c.IncomingByteRate,
				OutBytes: t.OutBytes + c.OutgoingBytes, OutRate: t.OutRate + c.OutgoingByteRate}
		}
	}
	return stats, nil
}

// Close removes the services, and ends the sync daemons if they are ours.
func (k *Kernel) Close() error {
	k.mu.Lock()
	used := k.role != Role{} || len(k.services) > 0
	k.role = Role{}
	k.mu.Unlock()
	err := k.Keep(nil)
	if used && err == nil { // else the backup daemon keeps the rest from forwarding
		err = errors.Join(stopDaemon(master), stopDaemon(backup))
	}
	return errors.Join(err, k.client.(io.Closer).Close())
}
