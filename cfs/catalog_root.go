package cfs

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

// maxHosts is how many addresses of the server a Place may have.
const maxHosts = 8

// Place is where the shared root is, as the registry has it.
type Place api.RootInfo

// placeIn is what the registry has; its zero value if there is none.
func placeIn(view registry.View) (p Place, err error) {
	e, err := view.Get(api.KeyRoot)
	if err != nil {
		return Place{}, nil //nolint:nilerr // there is none: the key is valid
	}
	if err = json.Unmarshal(e.Value, &p); err == nil {
		err = p.check()
	}
	if err != nil {
		return Place{}, fmt.Errorf("registry key %s: %w", api.KeyRoot, err)
	}
	return p, nil
}

func (p Place) check() error {
	somewhere := len(p.Hosts) > 0 || p.Device != "" || p.CFS
	if p.Node == 0 || !somewhere || len(p.Hosts) > maxHosts || !filepath.IsAbs(p.Path) {
		return fmt.Errorf("%+v is no place of a root", p)
	}
	return nil
}

func (p Place) same(q Place) bool {
	return p.Node == q.Node && p.Outside == q.Outside && p.Ceph == q.Ceph && p.CFS == q.CFS &&
		p.Tunnel == q.Tunnel && p.Services == q.Services && slices.Equal(p.Hosts, q.Hosts) && p.Path == q.Path &&
		slices.Equal(p.Disks, q.Disks) && slices.Equal(p.LocalFiles, q.LocalFiles) && p.Device == q.Device &&
		reflect.DeepEqual(p.Storage, q.Storage)
}

// stored reports whether it is such a root.
func (p Place) stored() bool { return p.CFS && p.Outside }

// source is the place as mount(8) names it: 10.0.0.1:/ or [fd00::1]:/.
func (p Place) source() string {
	if p.Device != "" {
		return p.Device
	}
	if p.stored() {
		return fmt.Sprintf("one of the nodes %v, by CFS", rootTable(p.Storage).Servers)
	}
	if p.CFS {
		return fmt.Sprintf("node %d, by CFS", p.Node)
	}
	if p.Ceph {
		return cephSource(p.Hosts, p.Path)
	}
	return p.sourceOf("/")
}

// sourceOf is the same for a path in the root.
func (p Place) sourceOf(path string) string {
	return net.JoinHostPort(p.Hosts[0].String(), filepath.Join(p.Path, path))
}

// cephSource is a directory of a CephFS as the kernel names it.
func cephSource(monitors []netip.Addr, path string) string {
	var at []string
	for _, a := range monitors {
		at = append(at, net.JoinHostPort(a.String(), cephPort))
	}
	return strings.Join(at, ",") + ":" + path
}
