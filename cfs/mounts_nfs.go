package cfs

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"ssi/cfs/nfsd"
	"ssi/internal/api"
	"ssi/internal/proc"
)

const (
	nfsPort     = 2049 // RFC 7530
	nfsThreads  = 8
	leaseTime   = 10 * time.Second // the least that the kernel takes
	accountTime = 5 * time.Second  // how often users, groups and mounts are looked at
)

// nfsOptions is how files of a server are mounted, but for the own address.
func nfsOptions(version string, server netip.Addr) string {
	return fmt.Sprintf("vers=%s,sec=sys,hard,actimeo=%d,addr=%s", version, cacheTime, server)
}

// diskServer gives the disks of a node that lives in the root of another one to all.
type diskServer struct {
	server *nfsd.Server
	below  []string
	at     netip.Addr // where the others reach it
}

// source is a disk as the others mount it.
func (d *diskServer) source(dir string) string { return net.JoinHostPort(d.at.String(), dir) }

// owns reports whether a mount that all have is a disk of this node.
func (d *diskServer) owns(m api.MountInfo) bool {
	return d.at.IsValid() && m.Source == d.source(m.Dir)
}

// serveDisks serves what is mounted here from disks, and says what the others have to mount. Nodes that serve the root
// need nothing of it: their disks are seen in it.
func (e *enforcer) serveDisks(ctx context.Context, mounted []proc.Mount, root Place) ([]api.MountInfo, error) {
	if !e.Memory {
		return nil, nil
	}
	d := &e.disks
	d.at = e.own(root.Tunnel)[0]
	local := localDirs(e.fstab)
	now := slices.DeleteFunc(disks(mounted), func(dir string) bool { return slices.Contains(local, dir) })
	if d.server == nil && len(now) == 0 {
		return nil, nil
	}
	if err := e.exportDisks(ctx, root, now); err != nil {
		return nil, fmt.Errorf("others do not see the disks of this node: %w", err)
	}
	var all []api.MountInfo
	for _, dir := range d.below {
		options := strings.Split(nfsOptions("4.2", d.at), ",")
		all = append(all,
			api.MountInfo{Dir: dir, Kind: "nfs4", Source: d.source(dir), Options: options, Node: e.Cluster.Self()})
	}
	return all, nil
}

func (e *enforcer) exportDisks(ctx context.Context, root Place, now []string) (err error) {
	d := &e.disks
	if d.server == nil {
		if err := loadFar(ctx, "nfsd"); err != nil {
			return err
		}
		d.server, err = nfsd.Start(ctx, nfsd.Config{In: func(f func() error) error { return e.View(ctx, f) },
			Clients: filepath.Join(e.StateDir, "nfs-clients"), Listen: []netip.AddrPort{netip.AddrPortFrom(d.at,
				nfsPort)}, Threads: nfsThreads, Lease: leaseTime, Grace: leaseTime,
			Fail: func(err error) { e.Log.Warn("disks of this node", "op", "mounts", "err", err) }})
		if err != nil {
			return err
		}
	}
	if err := d.server.Admit(e.clients(e.Cluster.Members().Load(), root.Tunnel)); err != nil ||
		slices.Equal(now, d.below) {
		return err
	}
	if err := d.server.Export(now); err != nil {
		return err
	}
	d.below = now
	return nil
}

// stop ends the server; others wait until it is back.
func (d *diskServer) stop() error {
	if d.server == nil {
		return nil
	}
	return d.server.Stop()
}
