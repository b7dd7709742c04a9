package cfs

import (
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"ssi/internal/api"
	"ssi/internal/proc"
	"ssi/internal/testkit"
)

func TestCheckKernel(t *testing.T) {
	for release, ok := range map[string]bool{"5.15.0-1-amd64": false, "6.1.0-28-amd64": false, "6.8.12": false,
		"6.9.0": true, "6.12.100+deb12-cloud-amd64": true, "7.0": true, "odd": true} {
		if err := checkKernel(release); (err == nil) != ok || err != nil && !strings.Contains(err.Error(), release) {
			t.Errorf("%s: %v", release, err)
		}
	}
}

// A version that does not know of CFS must not take its record for that of a root by NFS.
func TestEarlierVersionsRefuseCFS(t *testing.T) {
	place := Place{Node: 1, CFS: true, Path: "/"}
	testkit.Must(t, place.check())
	record, err := json.Marshal(place)
	testkit.Must(t, err)
	var earlier Place
	testkit.Must(t, json.Unmarshal([]byte(strings.Replace(string(record), `"cfs"`, `"unknown"`, 1)), &earlier))
	if earlier.check() == nil {
		t.Errorf("%s is taken for %+v", record, earlier)
	}
}

const someMounts = `20 20 0:50 / / rw - fuse.cfs cfs-root rw
21 20 8:1 / /boot/efi rw - vfat /dev/sda1 rw
22 20 8:3 / /srv/a/hidden rw - tmpfs tmpfs rw
23 20 0:51 / /srv/a rw - fuse.cfs cfs-1-0 rw
24 23 8:4 / /srv/a rw - ext4 /dev/sda4 rw
25 24 8:5 / /srv/a/b rw - xfs /dev/sda5 rw
26 20 8:6 / /home rw - btrfs /dev/sda6 rw
27 20 8:7 / /old ro - ext4 /dev/sda7 ro
28 20 8:8 / /var/lib/ssi rw - ext4 /dev/sda8 rw
29 20 8:9 / /scratch rw - ext4 /dev/sda9 rw
`

func TestServable(t *testing.T) {
	mounted := proc.Mounts(someMounts)
	var got []string
	for _, m := range New(Config{StateDir: "/var/lib/ssi"}).servable(mounted, []string{"/scratch"}) {
		got = append(got, m.Source)
	}
	if want := []string{"/dev/sda6", "/dev/sda4", "/dev/sda5"}; !slices.Equal(got, want) {
		t.Errorf("%q are served, want %q", got, want)
	}
	got = children(mounted, rootMount(mounted))
	if want := []string{"/boot/efi", "/srv/a", "/home", "/old", "/var/lib/ssi", "/scratch"}; !slices.Equal(got, want) {
		t.Errorf("%q are in the root, want %q", got, want)
	}
	if changedOver(mounted, Place{Node: 1, CFS: true}) != nil || changedOver(mounted, Place{Node: 1, Device: "/dev/sdb"}) == nil {
		t.Error("a change of the root is not told, or one that is none")
	}
}

func TestJudge(t *testing.T) {
	for want, m := range map[string]api.CFSMount{
		"": {Dir: "/", Node: 1, Waiting: time.Second},
		"its root hangs: the server, node 1, is not reached (no route)":           {Dir: "/", Node: 1, Waiting: hangTime, Error: "no route"},
		"/srv hangs: the server, node 3, waits for its disk, or for another node": {Dir: "/srv", Node: 3, Waiting: time.Minute, Connected: true},
	} {
		if got := judge(api.CFSStatus{Mounts: []api.CFSMount{m}}, nil).Wrong; got != want {
			t.Errorf("%+v: %q, want %q", m, got, want)
		}
	}
	if judge(api.CFSStatus{}, errors.New("silent")).Wrong == "" {
		t.Error("a role that does not answer is not told of")
	}
}
