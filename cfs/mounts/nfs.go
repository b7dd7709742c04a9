package mounts

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"ssi/cfs/internal/catalog"
	"ssi/cfs/internal/kernelnet"
	"ssi/cfs/nfsd"
	"ssi/cluster"
	"ssi/internal/api"
	"ssi/internal/fstab"
	"ssi/internal/proc"
)

// Parameters of the NFS servers and clients on nodes.
const (
	NFSPort     = 2049 // RFC 7530
	NFSThreads  = 8
	MinNFSLease = 10 * time.Second // the kernel's minimum
	// NFSCacheSeconds is how long clients cache file attributes. stat(2) sees another node's change after this time,
	// and open(2) sees it immediately.
	NFSCacheSeconds = 3
)

// NFSOptions returns the mount options for a server, without clientaddr.
func NFSOptions(version string, server netip.Addr) string {
	return fmt.Sprintf("vers=%s,sec=sys,hard,actimeo=%d,addr=%s", version, NFSCacheSeconds, server)
}

// NFSExports remembers the last attempt to export a node's disks.
type NFSExports struct {
	dirs []string
	last failure
}

// Update calls export if dirs has changed, or retryDelay after a failure. It returns the error of the last call.
func (x *NFSExports) Update(export func(dirs []string) error, dirs []string) error {
	if !slices.Equal(dirs, x.dirs) || x.last.err != nil && time.Since(x.last.at) >= retryDelay {
		x.dirs, x.last = dirs, failure{export(dirs), time.Now()}
	}
	return x.last.err
}

// NFSLease returns the lease and the grace time of an NFS server. A dead node's locks must last until the commands
// that inherited them have been killed. A client renews its lease when a third of it is left (fs/nfs/nfs4renewd.c).
func NFSLease(c *cluster.Cluster) time.Duration {
	const killTime = time.Second
	return max(MinNFSLease, 3*(c.DetectionTime()+killTime))
}

// NFSDisks exports the disks of a node that uses another machine's root, if that root is not on CFS.
type NFSDisks struct {
	Cluster *cluster.Cluster
	Network *kernelnet.Network
	Users   *Namespace
	Log     *slog.Logger

	StateDir string
	Memory   bool // the machine's own root is in memory

	server  *nfsd.Server
	exports NFSExports
	addr    netip.Addr // where other nodes reach the server
}

// source returns the mount source of the disk at dir.
func (d *NFSDisks) source(dir string) string { return net.JoinHostPort(d.addr.String(), dir) }

// owns reports whether a clusterwide mount is one of this node's disks.
func (d *NFSDisks) owns(m api.MountInfo) bool {
	return d.addr.IsValid() && m.Source == d.source(m.Dir)
}

// serve exports the mounted disks and returns the entries by which other nodes mount them. It does nothing on the
// root's server, whose disks are visible through the root.
func (d *NFSDisks) serve(ctx context.Context, mounted []proc.Mount, root catalog.Location,
	lines []fstab.Mount) ([]api.MountInfo, error) {
	if !d.Memory {
		return nil, nil
	}
	var err error
	if d.addr, err = d.Network.OwnAddr(root.Tunnel); err != nil {
		return nil, err
	}
	local := LocalDirs(lines)
	now := slices.DeleteFunc(DiskDirs(mounted), func(dir string) bool { return slices.Contains(local, dir) })
	if d.server == nil && len(now) == 0 {
		return nil, nil
	}
	if err = d.export(ctx, root, now); err != nil {
		err = fmt.Errorf("cannot export the disks of this node: %w", err)
	}
	if d.server == nil {
		return nil, err
	}
	var all []api.MountInfo
	for _, dir := range d.server.Served() { // even after an error, or all nodes would unmount the other disks
		options := strings.Split(NFSOptions("4.2", d.addr), ",")
		all = append(all,
			api.MountInfo{Dir: dir, Kind: "nfs4", Source: d.source(dir), Options: options, Node: d.Cluster.Self()})
	}
	return all, err
}

func (d *NFSDisks) export(ctx context.Context, root catalog.Location, now []string) (err error) {
	if d.server == nil {
		if err := loadWithHelper(ctx, "nfsd"); err != nil {
			return err
		}
		d.server, err = nfsd.Start(ctx, nfsd.Config{In: func(f func() error) error { return d.Users.Do(ctx, f) },
			Clients: filepath.Join(d.StateDir, "nfs-clients"), Listen: []netip.AddrPort{netip.AddrPortFrom(d.addr,
				NFSPort)}, Threads: NFSThreads, Lease: NFSLease(d.Cluster), Grace: NFSLease(d.Cluster),
			Fail: func(err error) {
				d.Log.Warn("NFS export of this node's disks failed",
					"op", "mounts", "err", err)
			}})
		if err != nil {
			return err
		}
	}
	if err := d.server.Admit(d.Network.NFSClients(d.Cluster.Members().Load(), root.Tunnel)); err != nil {
		return err
	}
	return d.exports.Update(d.server.Export, now)
}

// stop stops the server. Clients block until it is back.
func (d *NFSDisks) stop() error {
	if d.server == nil {
		return nil
	}
	return d.server.Stop()
}
