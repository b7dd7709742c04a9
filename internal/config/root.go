package config

import (
	"fmt"
	"regexp"
	"strings"
)

// What machines without a disk get from a node as their root.
const (
	RootLocal = "local" // nothing
	RootNFS   = "nfs"   // its own root, over the kernel's NFS
	RootCFS   = "cfs"   // its own root, over CFS, in which its own users live, too
	// RootTaken: its users take the root that another node names, as those of machines without a disk do.
	RootTaken = "taken"
	// RootShared is for containers: their own root is that of all nodes, and they get it from whoever starts them.
	RootShared = "shared"
	// RootStored is no word of ssi.toml, but RootCFS with a Storage of the root: its own users take that, too.
	RootStored = "stored"
	rootCeph   = "ceph" // with servers only
)

// Servers is a root that lies on machines that are no nodes.
type Servers struct {
	Ceph  bool     // a CephFS; otherwise NFS
	Hosts []string // names or addresses of the server, or of the monitors
	Path  string   // there
}

// RootServers reads root = "nfs:SERVER:/PATH" and "ceph:MONITOR,MONITOR…:/PATH"; ok is false for any other root. IPv6
// addresses are in brackets.
func RootServers(root string) (s Servers, ok bool) {
	kind, at, _ := strings.Cut(root, ":")
	i := strings.Index(at, ":/")
	if s.Ceph = kind == rootCeph; i < 0 || !s.Ceph && kind != RootNFS {
		return Servers{}, false
	}
	s.Path = at[i+1:]
	for host := range strings.SplitSeq(at[:i], ",") {
		if inner, ok := strings.CutPrefix(host, "["); ok {
			host = strings.TrimSuffix(inner, "]")
		}
		if host == "" {
			return Servers{}, false
		}
		s.Hosts = append(s.Hosts, host)
	}
	return s, s.Ceph || len(s.Hosts) == 1
}

// RootDisk reads root = "gfs2:DEVICE"; ok is false for any other root.
func RootDisk(root string) (device string, ok bool) { return strings.CutPrefix(root, "gfs2:") }

func checkRoot(root string) error {
	if root == RootLocal || root == RootNFS || root == RootCFS || root == RootShared || root == RootTaken {
		return nil
	}
	if s, ok := RootServers(root); ok && !strings.ContainsAny(strings.Join(s.Hosts, "")+s.Path, " \t\n,") {
		return checkPath(s.Path)
	}
	if device, ok := RootDisk(root); ok {
		if !regexp.MustCompile(`^(/dev/|(PART)?(LABEL|UUID)=)\S+$`).MatchString(device) {
			return fmt.Errorf("%q names no disk: use /dev/NAME, LABEL=, UUID=, PARTUUID= or PARTLABEL=", root)
		}
		return nil
	}
	if strings.HasPrefix(root, "ocfs2:") {
		return fmt.Errorf("%q: a root on a shared disk must be GFS2 (docs/gfs2.md)", root)
	}
	return fmt.Errorf(
		`%q is not a valid root; use %s, %s, %s, "nfs:SERVER:/PATH", "ceph:MONITOR:/PATH", or "gfs2:DEVICE"`,
		root, RootLocal, RootNFS, RootCFS)
}
