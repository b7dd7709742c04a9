package blockdev

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"ssi/cfs/reserve"
	"ssi/internal/testkit"
)

// fakeSysfs has a line for each device: its directory, its size in MiB, and attributes. A word without a value names a
// device below it.
const fakeSysfs = `sda 100 dev=8:0 device/wwid=naa.1
sda/sda1 50 partition=1
sdb 100
sdb/sdb1 50 partition=1
sdb/sdb2 50 partition=2
nvme0n1 100 wwid=eui.2
loop0 100
sdc 100 device/wwid=t10.A device/state=offline
sdd 100 device/wwid=t10.A device/state=running
sde 100 device/wwid=t10.A device/state=running
map 100 dm/uuid=mpath-1 sdc sdd sde
part 40 dm/uuid=part1-mpath-1 map
stack 36 dm/uuid=LVM-1 part
sdf 100 device/wwid=naa.3
fills 96 dm/uuid=LVM-2 sdf
sdg 100
half 50 dm/uuid=LVM-3 sdg
sdh 100
first 92 dm/uuid=LVM-4 sdh
second 4 dm/uuid=LVM-5 sdh
sdi 100
sdj 100
striped 192 dm/uuid=LVM-6 sdi sdj
beside 48 dm/uuid=LVM-7 sdb/sdb2`

func makeSysfs(t *testing.T) string {
	root := t.TempDir()
	link := func(dir, kind, to string) {
		testkit.Must(t, os.MkdirAll(filepath.Join(root, dir, kind), 0o700))
		testkit.Must(t, os.Symlink(filepath.Join(root, to), filepath.Join(root, dir, kind, filepath.Base(to))))
	}
	for line := range strings.Lines(fakeSysfs) {
		words := strings.Fields(line)
		var size int
		fmt.Sscan(words[1], &size)
		for _, word := range append(words[2:], fmt.Sprint("size=", size<<11)) {
			if name, value, is := strings.Cut(word, "="); is {
				testkit.WriteFile(t, filepath.Join(root, words[0], name), value+"\n", 0o600)
			} else {
				testkit.WriteFile(t, filepath.Join(root, words[0], "dm/name"), "ssi-test-"+words[0], 0o600)
				link(words[0], "slaves", word)
				link(word, "holders", words[0])
			}
		}
	}
	return root
}

func TestUnitOfADevice(t *testing.T) {
	root := makeSysfs(t)
	for name, want := range map[string]string{
		"sda": "/dev/x naa.1", "sda/sda1": "/dev/sda naa.1", "nvme0n1": "/dev/x eui.2", "loop0": "/dev/x ",
		"map": "[/dev/sdd /dev/sde] t10.A", "part": "[/dev/sdd /dev/sde] ", "stack": "[/dev/sdd /dev/sde] ",
		"fills":    "/dev/sdf naa.3",
		"sdb/sdb2": "/dev/sdb has other partitions",
		"beside":   "/dev/sdb has other partitions",
		"half":     "/dev/half does not fill /dev/sdg",
		"first":    "/dev/first shares /dev/sdh with other volumes",
		"striped":  "/dev/striped is built on several devices",
	} {
		dir := Dir(filepath.Join(root, name))
		disk, _ := dir.Reservable("/dev/x")
		got := fmt.Sprint(disk, " ", dir.Serial())
		if m, is := disk.(*reserve.Multipath); is {
			got = fmt.Sprint(m.Paths, " ", dir.Serial())
		}
		if err := dir.CheckExclusive(); err == nil && got != want || err != nil && !strings.HasPrefix(err.Error(), want) {
			t.Errorf("%s: %q, %v; want %q", name, got, err, want)
		}
	}
}

func TestAwaitsMultipath(t *testing.T) {
	root, udev, now := makeSysfs(t), t.TempDir(), time.Now()
	expect := func(state, name string, age time.Duration, want bool) {
		t.Helper()
		if Dir(filepath.Join(root, name)).AwaitsMultipath(udev, now.Add(-age), now) != want {
			t.Errorf("%s, %s: want %v", name, state, want)
		}
	}
	expect("without udev", "sda", 0, false)
	testkit.WriteFile(t, udev+"/control", "", 0o600)
	expect("new", "sda", 0, true)
	expect("new", "map", 0, false)
	expect("never examined", "sda", udevTimeout, false)
	testkit.WriteFile(t, udev+"/data/b8:0", "E:DM_MULTIPATH_DEVICE_PATH=0\n", 0o600)
	expect("no path", "sda", 0, false)
	testkit.WriteFile(t, udev+"/data/b8:0", "E:DM_MULTIPATH_DEVICE_PATH=1\n", 0o600)
	expect("a path", "sda/sda1", udevTimeout, true)
}
