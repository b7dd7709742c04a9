package cfs

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"reflect"
	"slices"

	"ssi/cluster/registry"
	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/kmod"
)

// publish tells all nodes where the root is, if they do not know.
func (r *Root) publish(ctx context.Context, want Place) error {
	want.LocalFiles, want.Storage = r.LocalFiles, storageOf(slices.DeleteFunc(slices.Clone(r.Storage),
		func(s config.Storage) bool { return s.IsRoot() && !want.stored() })) // before the next start
	now, err := placeIn(r.Cluster.Registry().Stale())
	if err == nil && now.same(want) {
		return nil
	}
	if now.Node != 0 && now.Node != want.Node && (machine{r}.alive(now.Node) || now.stored() && !want.stored()) {
		return fmt.Errorf("node %d says that the root is %s: only one node may have `root` in its ssi.toml",
			now.Node, now.source())
	}
	b, err := json.Marshal(want)
	if err != nil {
		return err
	}
	ops := []*registry.Op{registry.PutOp(api.KeyRoot, b, 0)}
	if !want.Ceph { // nobody needs the key of an earlier root
		ops = append(ops, registry.DeleteOp(api.KeyRootSecret))
	}
	if now.CFS != want.CFS { // the disks of nodes come in another way, and all machines start anew
		mounts, err := json.Marshal(r.ownDisks())
		if err != nil {
			return err
		}
		ops = append(ops, registry.PutOp(api.KeyMounts, mounts, 0))
	} else if now.stored() && !want.stored() {
		all, revision, err := mountsIn(r.Cluster.Registry().Stale())
		if err == nil {
			err = r.shareMounts(ctx, slices.DeleteFunc(all, isRoot), revision)
		}
		if err != nil {
			return err
		}
	}
	return r.write(ctx, ops...)
}

// ownDisks is how the others mount the disks that this node serves by CFS. They are told with the root, for
// /usr may be one.
func (r *Root) ownDisks() []api.MountInfo {
	all := []api.MountInfo{}
	for _, m := range r.Role.Plan().Mounts {
		if m.Disk != "" && m.Dir != "/" && !m.Draining {
			all = append(all, diskInfo(m))
		}
	}
	return all
}

// withdraw takes back what an earlier daemon of this node published, unless that goes on without this node.
func (r *Root) withdraw(ctx context.Context) error {
	if now, err := placeIn(r.Cluster.Registry().Stale()); err != nil || now.Node != r.Cluster.Self() || now.stored() {
		return err
	}
	return r.write(ctx, registry.DeleteOp(api.KeyRoot), registry.DeleteOp(api.KeyRootSecret))
}

// announce tells machines without a disk to take their root from servers outside of the cluster.
func (r *Root) announce(ctx context.Context, s config.Servers) error {
	find, cancel := context.WithTimeout(ctx, writeTime)
	defer cancel()
	p := Place{Node: r.Cluster.Self(), Outside: true, Ceph: s.Ceph, Services: r.Services, Path: s.Path}
	for _, host := range s.Hosts {
		found, err := net.DefaultResolver.LookupNetIP(find, "ip", host)
		if err != nil {
			return fmt.Errorf("the server of the root: %w", err)
		}
		for _, a := range found {
			p.Hosts = append(p.Hosts, a.Unmap())
		}
	}
	p.Hosts = p.Hosts[:min(len(p.Hosts), maxHosts)]
	if p.Ceph {
		if err := r.giveKey(ctx); err != nil {
			return err
		}
	}
	if err := r.publish(ctx, p); err != nil {
		return err
	}
	r.tell("machines without a disk have their root from "+p.source(), nil, "")
	return nil
}

// announceDisk tells machines that boot from the network to take their root from a disk that they share.
func (r *Root) announceDisk(ctx context.Context, device string) error {
	if _, err := kmod.ParseSpec(device); err != nil {
		return fmt.Errorf("root in ssi.toml: %w", err)
	}
	p := Place{Node: r.Cluster.Self(), Outside: true, Device: device, Tunnel: r.Tunnel,
		Services: r.Services, Path: "/"}
	if err := r.publish(ctx, p); err != nil {
		return err
	}
	if p.Tunnel { // somebody may mount it here, to fill it
		if err := r.tunnel.await(ctx); err != nil {
			return err
		}
	}
	r.tell("machines without a disk have their root from "+p.source(), nil, "")
	return nil
}

// announceStorage publishes the table. Several nodes may have it; the first of them counts while that is alive.
func (r *Root) announceStorage(ctx context.Context) error {
	if err := r.catchUp(ctx); err != nil {
		return err
	}
	self := r.Cluster.Self()
	now, _ := placeIn(r.Cluster.Registry().Stale()) // one that is wrong is replaced
	if now.stored() && now.Node != self && (machine{r}).alive(now.Node) {
		if !reflect.DeepEqual(now.Storage, storageOf(r.Storage)) {
			r.mu.Lock()
			defer r.mu.Unlock()
			r.Refused = fmt.Errorf("its [[storage]] differs from that of node %d, which counts: make them the same, "+
				"and restart both daemons", now.Node)
		}
		return nil
	}
	want := Place{Node: self, CFS: true, Outside: true, Tunnel: r.Tunnel, Services: r.Services, Path: "/"}
	if err := r.publish(ctx, want); err != nil {
		return err
	}
	return r.catchUp(ctx)
}

// HasServices reports whether there is a shared root whose services machines run.
func HasServices(view registry.View) bool {
	p, err := placeIn(view)
	return err == nil && p.Services
}
