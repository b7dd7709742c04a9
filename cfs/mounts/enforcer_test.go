package mounts

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"ssi/cfs/internal/catalog"
	"ssi/internal/api"
	"ssi/internal/proc"
)

// dirsOf returns the mount points of list.
func dirsOf(list []api.MountInfo) (all []string) {
	for _, m := range list {
		all = append(all, m.Dir)
	}
	return all
}

func mountsAt(dirs ...string) (list []api.MountInfo) {
	for _, d := range dirs {
		list = append(list, api.MountInfo{Dir: d})
	}
	return list
}

// A mount or unmount on one node applies to all nodes.
func TestCompare(t *testing.T) {
	p := compare(mountsAt("/mine", "/both", "/gone", "/gone/below"), mountsAt("/both", "/theirs", "/unmounted"),
		map[string]bool{"/both": true, "/gone": true, "/gone/below": true, "/unmounted": true})
	for name, c := range map[string]struct {
		got  []api.MountInfo
		want []string
	}{
		"share": {p.share, []string{"/mine"}}, "withdraw": {p.withdraw, []string{"/unmounted"}},
		"mount": {p.mount, []string{"/theirs"}}, "unmount": {p.unmount, []string{"/gone/below", "/gone"}},
	} {
		if !slices.Equal(dirsOf(c.got), c.want) {
			t.Errorf("%s: %v, want %v", name, dirsOf(c.got), c.want)
		}
	}
}

// An unmount is published in the second pass, and never during a shutdown.
func TestUnmountedLater(t *testing.T) {
	e := Enforcer{inSync: map[string]bool{}, missing: map[string]bool{}}
	all := mountsAt("/srv")
	pass := func(here []api.MountInfo, leaving bool) int {
		p := compare(here, all, e.inSync)
		e.remember(here, all, &p, leaving)
		return len(p.withdraw)
	}
	for i, c := range []struct {
		here    []api.MountInfo
		leaving bool
		want    int
	}{{all, false, 0}, {nil, false, 0}, {all, false, 0}, {nil, false, 0}, {nil, true, 0}, {nil, false, 1}} {
		if got := pass(c.here, c.leaving); got != c.want {
			t.Errorf("pass %d: %d withdrawn, want %d", i, got, c.want)
		}
	}
}

func TestCandidates(t *testing.T) {
	root := catalog.Location{Node: 1, Hosts: []netip.Addr{netip.MustParseAddr("10.0.0.1")}, Path: "/"}
	got := candidates(proc.Mounts(`22 1 0:40 / / rw - nfs4 10.0.0.1:/ rw
23 22 0:41 / /home rw - nfs4 10.0.0.1:/home rw
24 22 0:42 / /data rw,nosuid,relatime - nfs4 10.0.0.9:/srv rw,vers=4.2,clientaddr=10.0.0.2,addr=10.0.0.9
25 22 8:1 / /disk rw - ext4 /dev/sda1 rw
26 22 0:43 / /mnt rw - ceph mon:/ rw
27 22 0:44 / /run/x rw - nfs4 10.0.0.9:/x rw
28 22 8:32 / /shared rw - gfs2 /dev/sdc rw
`), root, 2, []string{"/mnt"})
	want := []api.MountInfo{
		{Dir: "/data", Kind: "nfs4", Source: "10.0.0.9:/srv", Options: []string{"rw", "nosuid", "relatime", "rw", "vers=4.2", "addr=10.0.0.9"}, Node: 2},
		{Dir: "/shared", Kind: "gfs2", Source: "/dev/sdc", Options: []string{"rw", "rw"}, Node: 2},
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}

func TestMarkedLocal(t *testing.T) {
	got := markedLocal("SRC=10.0.0.9:/x TARGET=/my\\040dir ROOT=/ OPTS=x-ssi.local\nSRC=/dev/sda1 TARGET=/disk OPTS=user,x-other\n\nTARGET=/c OPTS=user,x-ssi.local,_netdev")
	if want := []string{"/my dir", "/c"}; !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
}
