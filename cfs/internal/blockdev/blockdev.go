package blockdev

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/cfs/reserve"
)

// maxOverhead is how much smaller than its device a mapping may be if it is the only one. It allows for the metadata
// and rounding of LVM and LUKS.
const maxOverhead = 32 << 20

// Dir is the sysfs directory of a block device; see Documentation/ABI/stable/sysfs-block.
type Dir string

// Of returns the directory of the block device at a path.
func Of(device string) (Dir, error) {
	var st unix.Stat_t
	if err := unix.Stat(device, &st); err != nil {
		return "", fmt.Errorf("%s: %w", device, err)
	}
	if st.Mode&unix.S_IFMT != unix.S_IFBLK {
		return "", fmt.Errorf("%s: %w", device, unix.ENOTBLK)
	}
	dir, err := filepath.EvalSymlinks(fmt.Sprintf("/sys/dev/block/%d:%d", unix.Major(st.Rdev), unix.Minor(st.Rdev)))
	return Dir(dir), err
}

// attribute returns "" if the device lacks it.
func (d Dir) attribute(name string) string {
	text, _ := os.ReadFile(filepath.Join(string(d), name))
	return strings.TrimSpace(string(text))
}

func (d Dir) glob(pattern string) []string {
	all, _ := filepath.Glob(filepath.Join(string(d), pattern)) // the patterns are valid
	return all
}

// Device returns the path of the device node.
func (d Dir) Device() string {
	if name := d.attribute("dm/name"); name != "" {
		if _, err := os.Stat("/dev/mapper/" + name); err == nil {
			return "/dev/mapper/" + name
		}
	}
	return "/dev/" + filepath.Base(string(d))
}

func (d Dir) size() int64 {
	sectors, _ := strconv.ParseInt(d.attribute("size"), 10, 64)
	return 512 * sectors
}

// whole returns the disk of a partition, and any other device itself.
func (d Dir) whole() Dir {
	if d.attribute("partition") != "" {
		return Dir(filepath.Dir(string(d)))
	}
	return d
}

// lower returns the devices below a device of the device mapper, which passes reservations on to them.
func (d Dir) lower() (all []Dir) {
	if d.attribute("dm/name") == "" {
		return nil
	}
	for _, link := range d.glob("slaves/*") {
		if dir, err := filepath.EvalSymlinks(link); err == nil { // a path may have just been removed
			all = append(all, Dir(dir))
		}
	}
	return all
}

// isMultipath recognises the maps of multipath(8), and isMappedPartition those of kpartx(8).
func (d Dir) isMultipath() bool       { return strings.HasPrefix(d.attribute("dm/uuid"), "mpath-") }
func (d Dir) isMappedPartition() bool { return strings.HasPrefix(d.attribute("dm/uuid"), "part") }

// Serial returns the WWID of the device's disk, or "". The registry stores it, so it must never change for a device.
func (d Dir) Serial() string {
	for _, pattern := range []string{"wwid", "device/wwid", "slaves/*/wwid", "slaves/*/device/wwid"} {
		for _, file := range d.whole().glob(pattern) {
			if text, missing := os.ReadFile(file); missing == nil { // fails if the device has no WWID
				return strings.Join(strings.Fields(string(text)), " ")
			}
		}
	}
	return ""
}

// CheckOnlyPartition fails if the device is one of several partitions.
func (d Dir) CheckOnlyPartition() error {
	if disk := d.whole(); disk != d && len(disk.glob("*/partition")) > 1 {
		return fmt.Errorf("%s has other partitions, but a reservation covers the whole disk", disk.Device())
	}
	return nil
}

// CheckExclusive fails unless the device is the only user of one disk. Other nodes may have activated volumes that
// this one does not see, so a volume must also fill the disk.
func (d Dir) CheckExclusive() error {
	lower := d.lower()
	switch {
	case len(lower) == 0 || d.isMultipath():
		return d.CheckOnlyPartition()
	case len(lower) > 1:
		return fmt.Errorf("%s is built on several devices, but a reservation covers one disk", d.Device())
	case len(lower[0].glob("holders/*")) > 1:
		return fmt.Errorf("%s shares %s with other volumes, but a reservation covers the whole disk", d.Device(),
			lower[0].Device())
	case !d.isMappedPartition() && lower[0].size()-d.size() > maxOverhead:
		return fmt.Errorf("%s does not fill %s, but a reservation covers the whole disk; extend the volume",
			d.Device(), lower[0].Device())
	}
	return lower[0].CheckExclusive()
}

// Paths returns the whole disks at the bottom of the device, except for SCSI devices that take no commands now.
func (d Dir) Paths() (all []Dir) {
	lower := d.lower()
	for _, l := range lower {
		all = append(all, l.Paths()...)
	}
	state := d.whole().attribute("device/state")
	if len(lower) == 0 && state != "offline" && state != "transport-offline" && state != "blocked" {
		all = append(all, d.whole())
	}
	return all
}

// OnMultipath reports whether the device is a multipath map or is built on one.
func (d Dir) OnMultipath() bool {
	lower := d.lower()
	return d.isMultipath() || len(lower) == 1 && lower[0].OnMultipath()
}

// Reservable returns the Disk that reserves device, whose directory is d, and its name for messages.
func (d Dir) Reservable(device string) (_ reserve.Disk, name string) {
	if d.whole() != d {
		device = d.whole().Device()
	}
	if !d.OnMultipath() {
		if paths := d.Paths(); len(d.lower()) == 1 && len(paths) == 1 {
			device = paths[0].Device() // see reserve.Multipath
		}
		return reserve.Device(device), device
	}
	disk := &reserve.Multipath{}
	for _, path := range d.Paths() {
		disk.Paths = append(disk.Paths, reserve.Device(path.Device()))
	}
	return disk, device
}
