package cfs

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"reflect"
	"slices"
	"time"

	"ssi/cfs/cfsd"
	"ssi/cfs/internal/catalog"
	"ssi/cfs/internal/kernelnet"
	"ssi/cluster"
	"ssi/cluster/registry"
	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/id"
	"ssi/internal/kmod"
)

// lookupTimeout limits resolving the names of external servers.
const lookupTimeout = 5 * time.Second

// publisher records the location of the shared root in the registry.
type publisher struct {
	cluster *cluster.Cluster
	catalog *catalog.Store
	daemon  *cfsd.Control
	network *kernelnet.Network
	status  *reporter

	tables     []config.Storage // [[storage]] in this node's ssi.toml
	localFiles []string         // local_files in ssi.toml
	tunnel     bool             // tunnel in ssi.toml
	services   bool             // services in [machine] of ssi.toml
}

// publish writes the location, unless the registry already has it.
func (pb *publisher) publish(ctx context.Context, want catalog.Location) error {
	want.LocalFiles, want.Storage = pb.localFiles, catalog.Tables(slices.DeleteFunc(slices.Clone(pb.tables),
		func(s config.Storage) bool { return s.IsRoot() && !want.OnStorage() })) // takes effect at the next boot
	now, err := catalog.ReadRoot(pb.cluster.Registry().Stale())
	if err == nil && now.Equal(want) {
		return nil
	}
	if now.Node != 0 && now.Node != want.Node && (pb.alive(now.Node) || now.OnStorage() && !want.OnStorage()) {
		return fmt.Errorf("node %d has already published a root (%s); only one node may have `root` in its ssi.toml",
			now.Node, now.Source())
	}
	b, err := json.Marshal(want)
	if err != nil {
		return err
	}
	ops := []*registry.Op{registry.PutOp(api.KeyRoot, b, 0)}
	if !want.Ceph { // remove the key of an earlier Ceph root
		ops = append(ops, registry.DeleteOp(api.KeyRootSecret))
	}
	if now.CFS != want.CFS { // disks are now exported differently, and all machines must reboot
		disks, err := json.Marshal(pb.ownDisks())
		if err != nil {
			return err
		}
		ops = append(ops, registry.PutOp(api.KeyMounts, disks, 0))
	} else if now.OnStorage() && !want.OnStorage() {
		all, revision, err := catalog.ReadMounts(pb.cluster.Registry().Stale())
		if err == nil {
			err = pb.catalog.WriteMounts(ctx, slices.DeleteFunc(all, catalog.IsRoot), revision)
		}
		if err != nil {
			return err
		}
	}
	return pb.catalog.Write(ctx, ops...)
}

// ownDisks returns the registry entries of the disks that this node serves by CFS. They are published together with
// the root, because /usr may be one of them.
func (pb *publisher) ownDisks() []api.MountInfo {
	all := []api.MountInfo{}
	for _, m := range pb.daemon.Plan().Mounts {
		if m.Disk != "" && m.Dir != "/" && !m.Draining {
			all = append(all, catalog.FromPlan(m))
		}
	}
	return all
}

// withdraw removes a location that an earlier daemon of this node published. A root on [[storage]] remains, because it
// does not depend on this node.
func (pb *publisher) withdraw(ctx context.Context) error {
	now, err := catalog.ReadRoot(pb.cluster.Registry().Stale())
	if err != nil || now.Node != pb.cluster.Self() || now.OnStorage() {
		return err
	}
	return pb.catalog.Write(ctx, registry.DeleteOp(api.KeyRoot), registry.DeleteOp(api.KeyRootSecret))
}

// announceExternal publishes a root on servers outside the cluster.
func (pb *publisher) announceExternal(ctx context.Context, s config.Servers) error {
	find, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	p := catalog.Location{Node: pb.cluster.Self(), Outside: true, Ceph: s.Ceph, Services: pb.services, Path: s.Path}
	for _, host := range s.Hosts {
		found, err := net.DefaultResolver.LookupNetIP(find, "ip", host)
		if err != nil {
			return fmt.Errorf("resolve the root's server: %w", err)
		}
		for _, a := range found {
			p.Hosts = append(p.Hosts, a.Unmap())
		}
	}
	p.Hosts = p.Hosts[:min(len(p.Hosts), catalog.MaxHosts)]
	if p.Ceph {
		if err := pb.publishCephKey(ctx); err != nil {
			return err
		}
	}
	if err := pb.publish(ctx, p); err != nil {
		return err
	}
	pb.status.set("diskless machines mount their root from "+p.Source(), nil, "")
	return nil
}

// announceGFS2 publishes a root on a shared GFS2 disk.
func (pb *publisher) announceGFS2(ctx context.Context, device string) error {
	if _, err := kmod.ParseSpec(device); err != nil {
		return fmt.Errorf("root in ssi.toml: %w", err)
	}
	p := catalog.Location{Node: pb.cluster.Self(), Outside: true, Device: device, Tunnel: pb.tunnel,
		Services: pb.services, Path: "/"}
	if err := pb.publish(ctx, p); err != nil {
		return err
	}
	if p.Tunnel { // an administrator may mount the disk here to populate it
		if err := pb.network.AwaitTunnel(ctx); err != nil {
			return err
		}
	}
	pb.status.set("diskless machines mount their root from "+p.Source(), nil, "")
	return nil
}

// announceStorage publishes a root with a [[storage]] table. Several nodes may have the table; the version of the
// first node to publish it applies while that node is alive.
func (pb *publisher) announceStorage(ctx context.Context) error {
	if err := pb.catalog.CatchUp(ctx); err != nil {
		return err
	}
	self := pb.cluster.Self()
	now, _ := catalog.ReadRoot(pb.cluster.Registry().Stale()) // an invalid record is replaced
	if now.OnStorage() && now.Node != self && pb.alive(now.Node) {
		if !reflect.DeepEqual(now.Storage, catalog.Tables(pb.tables)) {
			pb.status.setConfigError(fmt.Errorf("this node's [[storage]] differs from that of node %d and is "+
				"ignored; make the tables identical and restart both node daemons", now.Node))
		}
		return nil
	}
	want := catalog.Location{Node: self, CFS: true, Outside: true, Tunnel: pb.tunnel, Services: pb.services, Path: "/"}
	if err := pb.publish(ctx, want); err != nil {
		return err
	}
	return pb.catalog.CatchUp(ctx)
}

func (pb *publisher) alive(n id.Node) bool { return pb.cluster.Members().Load().Get(n).State.Alive() }

// HasServices reports whether there is a shared root and machines run its services.
func HasServices(view registry.View) bool {
	p, err := catalog.ReadRoot(view)
	return err == nil && p.Services
}
