package cfs

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"time"

	"ssi/cfs/nfsd"
	"ssi/cluster/member"
	"ssi/cluster/tunnel"
)

const (
	nfsPort     = 2049 // RFC 7530
	nfsThreads  = 8
	leaseTime   = 10 * time.Second // the least that the kernel takes
	accountTime = 5 * time.Second  // how often users, groups and mounts are looked at
)

// serve gives the own root to the other nodes until ctx ends. They wait from then on until it is back.
func (r *Root) serve(ctx context.Context) error {
	s, err := r.start(ctx)
	if err != nil {
		return fmt.Errorf("machines without a disk do not get the root of this node: %w", err)
	}
	defer func() {
		if err := s.Stop(); err != nil {
			r.Log.Warn("the shared root", "op", "stop", "err", err)
		}
	}()
	if err := r.View(ctx, func() error { return settleOnce(r.Cluster.Self(), r.LocalFiles) }); err != nil {
		return fmt.Errorf("this node's own files: %w", err)
	}
	if err := checkGenerations("/"); err != nil {
		r.Log.Warn("the shared root", "op", "root", "err", err)
	}
	mounts, err := r.openMounts(ctx)
	if err != nil {
		return err
	}
	defer func() { _ = mounts.Close() }()
	var accounts accounts
	var below []string // the disks that others see
	tick := time.NewTicker(accountTime)
	defer tick.Stop()
	for {
		view, changed := r.Cluster.Members().Get()
		err := s.Admit(r.clients(view, r.Tunnel))
		if err == nil {
			err = accounts.tell()
		}
		if err == nil {
			below, err = r.export(ctx, s, mounts, below)
		}
		if err == nil {
			err = r.publish(ctx, Place{Node: r.Cluster.Self(), Tunnel: r.Tunnel, Services: r.Services,
				Hosts: r.own(r.Tunnel), Path: "/", Disks: below})
		}
		if err == nil {
			r.lives()
			err = cmp.Or(writable("/"), linkOwn(keptDir, r.Cluster.Self()))
		}
		r.tell("its root is that of machines without a disk", err, "it is tried again")
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-tick.C:
		}
	}
}

// export lets others see the disks that are mounted now; below are those that they see.
func (r *Root) export(ctx context.Context, s *nfsd.Server, mounts mountTable, below []string) ([]string, error) {
	lines, _ := r.lines(ctx) // readLines says what is wrong with them
	local := localDirs(lines)
	all, err := mounts.read()
	now := slices.DeleteFunc(disks(all), func(dir string) bool { return slices.Contains(local, dir) })
	if err != nil || slices.Equal(now, below) {
		return below, err
	}
	if err := s.Export(now); err != nil { // tried again when they change
		r.Log.Warn("others do not see all disks of this node", "op", "root", "err", err)
	}
	return now, nil
}

// start starts the server of the kernel, or takes over the one that an earlier daemon started.
func (r *Root) start(ctx context.Context) (*nfsd.Server, error) {
	if err := r.Load("nfsd"); err != nil {
		return nil, err
	}
	c := nfsd.Config{Root: "/", In: func(f func() error) error { return r.View(ctx, f) },
		Clients: filepath.Join(r.StateDir, "nfs-clients"), Threads: nfsThreads, Lease: leaseTime, Grace: leaseTime,
		Fail: func(err error) { r.Log.Warn("the shared root", "op", "root", "err", err) }}
	if r.Tunnel {
		if err := r.tunnel.await(ctx); err != nil {
			return nil, err
		}
	}
	for _, a := range r.own(r.Tunnel) {
		c.Listen = append(c.Listen, netip.AddrPortFrom(a, nfsPort))
	}
	return nfsd.Start(ctx, c)
}

// own is the addresses of this node, or that in the tunnel.
func (r *Root) own(inTunnel bool) []netip.Addr {
	return r.reach(r.Cluster.Members().Load().Get(r.Cluster.Self()), inTunnel)
}

func (r *Root) reach(n member.Node, inTunnel bool) []netip.Addr {
	if inTunnel {
		return []netip.Addr{tunnel.Addr(r.Cluster.Identity().ID, n.Node)}
	}
	return addresses(n.Info)
}

// addresses is where a node is, the preferred one first. Names are left out: nodes tell addresses.
func addresses(i member.Info) []netip.Addr {
	var all []netip.Addr
	for _, at := range append([]string{i.Addr}, i.Others...) {
		host, _, err := net.SplitHostPort(at)
		if err != nil {
			continue
		}
		if a, err := netip.ParseAddr(host); err == nil && !slices.Contains(all, a.Unmap()) {
			all = append(all, a.Unmap())
		}
	}
	return all[:min(len(all), maxHosts)]
}

// clients is the addresses of the nodes that are alive: one that was declared dead writes nothing more. In the tunnel
// it cannot be heard then, so its programs wait until it is back; a refusal would be an error for them. This node is
// one of them: what another one mounts from here, it mounts, too.
func (r *Root) clients(view *member.View, inTunnel bool) []netip.Addr {
	var all []netip.Addr
	for _, n := range view.Nodes {
		if (inTunnel || n.State.Alive()) && !n.Info.Witness {
			all = append(all, r.reach(n, inTunnel)...)
		}
	}
	return all
}

// accounts is the files that say in which groups users are, as the kernel was told.
type accounts struct{ passwd, group time.Time }

// tell tells the kernel if they have changed: a request over the network names 16 groups at most.
func (a *accounts) tell() error {
	now := accounts{changed("/etc/passwd"), changed("/etc/group")}
	if now == *a {
		return nil
	}
	passwd, err := os.ReadFile("/etc/passwd")
	if err != nil {
		return err
	}
	group, err := os.ReadFile("/etc/group")
	if err != nil {
		return err
	}
	if err := nfsd.Groups(nfsd.Membership(string(passwd), string(group))); err != nil {
		return err
	}
	*a = now
	return nil
}

// changed is when a file did; the zero time if there is none.
func changed(path string) time.Time {
	if info, err := os.Stat(path); err == nil {
		return info.ModTime()
	}
	return time.Time{}
}
