package mounts

import (
	"slices"
	"testing"

	"ssi/cfs/internal/catalog"
	"ssi/internal/proc"
)

func TestDiskDirs(t *testing.T) {
	got := DiskDirs(proc.Mounts(`22 1 8:1 / / rw - ext4 /dev/sda1 rw
23 22 0:5 / /proc rw - proc proc rw
24 22 8:2 / /home rw - ext4 /dev/sda2 rw
25 22 8:1 /srv/www /var/www rw - ext4 /dev/sda1 rw
26 22 0:40 /@data /data rw - btrfs /dev/sdb rw,subvolid=256,subvol=/@data
27 22 0:41 / /mnt/filer rw - nfs4 10.0.0.9:/srv rw
28 22 8:17 / /run/media/ann/stick rw - vfat /dev/sdc1 rw
29 24 8:3 / /home/ann\040b rw - xfs /dev/mapper/vg-ann rw
30 22 8:4 / /home rw - ext4 /dev/sda4 rw
31 22 0:6 / /dev rw - devtmpfs /dev/udev rw
`))
	if want := []string{"/home", "/data", "/home/ann b"}; !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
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

func TestEachVolumeIsServedOnce(t *testing.T) {
	mounted := proc.Mounts(`2 1 8:1 / /older rw - ext4 /dev/a rw
3 1 8:1 / /newer rw - ext4 /dev/a rw
4 1 8:2 / /again rw - ext4 /dev/b rw
5 1 0:30 /@x /x rw - btrfs /dev/c rw,subvol=/@x
6 1 0:30 /@y /y rw - btrfs /dev/c rw,subvol=/@y
`)
	var got []string
	for _, m := range (&Mounter{StateDir: "/state"}).servableBeside([]proc.Mount{{Dev: "8:2", Dir: "/b"}}, mounted, nil) {
		got = append(got, m.Dir)
	}
	if want := []string{"/older", "/x", "/y"}; !slices.Equal(got, want) {
		t.Errorf("%q are served, want %q", got, want)
	}
}

func TestServable(t *testing.T) {
	mounted := proc.Mounts(someMounts)
	var got []string
	for _, m := range (&Mounter{StateDir: "/var/lib/ssi"}).servableBeside(nil, mounted, []string{"/scratch"}) {
		got = append(got, m.Source)
	}
	if want := []string{"/dev/sda6", "/dev/sda4", "/dev/sda5"}; !slices.Equal(got, want) {
		t.Errorf("%q are served, want %q", got, want)
	}
	got = Children(mounted, Root(mounted))
	if want := []string{"/boot/efi", "/srv/a", "/home", "/old", "/var/lib/ssi", "/scratch"}; !slices.Equal(got, want) {
		t.Errorf("%q are in the root, want %q", got, want)
	}
	if CheckRootUnchanged(mounted, catalog.Location{Node: 1, CFS: true}) != nil || CheckRootUnchanged(mounted, catalog.Location{Node: 1, Device: "/dev/sdb"}) == nil {
		t.Error("a changed root is not reported, or an unchanged root is")
	}
}
