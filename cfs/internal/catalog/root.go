package catalog

import (
	"encoding/json"
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
	"reflect"
	"slices"
	"strings"

	"ssi/cluster/registry"
	"ssi/internal/api"
)

// MaxHosts is the maximum number of server addresses in a Location.
const MaxHosts = 8

// cephPort is the port of Ceph monitors that support encryption (messenger 2, since Ceph 14).
const cephPort = "3300"

// Location is the registry record that says where the shared root is.
type Location api.RootInfo

// ReadRoot returns the location of the shared root, or the zero value if there is none.
func ReadRoot(view registry.View) (p Location, err error) {
	e, err := view.Get(api.KeyRoot)
	if err != nil {
		return Location{}, nil //nolint:nilerr // the key is valid, so it is absent
	}
	if err = json.Unmarshal(e.Value, &p); err == nil {
		err = p.check()
	}
	if err != nil {
		return Location{}, fmt.Errorf("registry key %s: %w", api.KeyRoot, err)
	}
	return p, nil
}

func (p Location) check() error {
	somewhere := len(p.Hosts) > 0 || p.Device != "" || p.CFS
	if p.Node == 0 || !somewhere || len(p.Hosts) > MaxHosts || !filepath.IsAbs(p.Path) {
		return fmt.Errorf("invalid root location %+v", p)
	}
	return nil
}

// Equal reports whether p and q are the same record.
func (p Location) Equal(q Location) bool {
	return p.Node == q.Node && p.Outside == q.Outside && p.Ceph == q.Ceph && p.CFS == q.CFS &&
		p.Tunnel == q.Tunnel && p.Services == q.Services && slices.Equal(p.Hosts, q.Hosts) && p.Path == q.Path &&
		slices.Equal(p.Disks, q.Disks) && slices.Equal(p.LocalFiles, q.LocalFiles) && p.Device == q.Device &&
		reflect.DeepEqual(p.Storage, q.Storage)
}

// OnStorage reports whether the root is on a disk with a [[storage]] table.
func (p Location) OnStorage() bool { return p.CFS && p.Outside }

// Source names the root for messages. Except for CFS, the result is also the source argument of mount(2), such as
// 10.0.0.1:/ or [fd00::1]:/.
func (p Location) Source() string {
	if p.Device != "" {
		return p.Device
	}
	if p.OnStorage() {
		return fmt.Sprintf("one of the nodes %v, by CFS", RootTable(p.Storage).Servers)
	}
	if p.CFS {
		return fmt.Sprintf("node %d, by CFS", p.Node)
	}
	if p.Ceph {
		return cephSource(p.Hosts, p.Path)
	}
	return p.SourceOf("/")
}

// SourceOf returns the NFS mount source of a path in the root.
func (p Location) SourceOf(path string) string {
	return net.JoinHostPort(p.Hosts[0].String(), filepath.Join(p.Path, path))
}

// cephSource returns the mount source of a CephFS directory.
func cephSource(monitors []netip.Addr, path string) string {
	var at []string
	for _, a := range monitors {
		at = append(at, net.JoinHostPort(a.String(), cephPort))
	}
	return strings.Join(at, ",") + ":" + path
}
