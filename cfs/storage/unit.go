package storage

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"ssi/cfs/mounts"
	"ssi/cfs/reserve"
)

// maxOverhead is how much smaller than its device a mapping may be if it is the only one. It allows for the metadata
// and rounding of LVM and LUKS.
const maxOverhead = 32 << 20

// blockDir is the sysfs directory of a block device; see Documentation/ABI/stable/sysfs-block.
type blockDir string

func blockDirOf(device string) (blockDir, error) {
	number, err := mounts.BlockDeviceNumber(device)
	if err != nil {
		return "", err
	}
	dir, err := filepath.EvalSymlinks("/sys/dev/block/" + number)
	return blockDir(dir), err
}

// attribute returns "" if the device lacks it.
func (d blockDir) attribute(name string) string {
	text, _ := os.ReadFile(filepath.Join(string(d), name))
	return strings.TrimSpace(string(text))
}

func (d blockDir) glob(pattern string) []string {
	all, _ := filepath.Glob(filepath.Join(string(d), pattern)) // the patterns are valid
	return all
}

// device returns the path of the device node.
func (d blockDir) device() string {
	if name := d.attribute("dm/name"); name != "" {
		if _, err := os.Stat("/dev/mapper/" + name); err == nil {
			return "/dev/mapper/" + name
		}
	}
	return "/dev/" + filepath.Base(string(d))
}

func (d blockDir) size() int64 {
	sectors, _ := strconv.ParseInt(d.attribute("size"), 10, 64)
	return 512 * sectors
}

// whole returns the disk of a partition, and any other device itself.
func (d blockDir) whole() blockDir {
	if d.attribute("partition") != "" {
		return blockDir(filepath.Dir(string(d)))
	}
	return d
}

// lower returns the devices below a device of the device mapper, which passes reservations on to them.
func (d blockDir) lower() (all []blockDir) {
	if d.attribute("dm/name") == "" {
		return nil
	}
	for _, link := range d.glob("slaves/*") {
		if dir, err := filepath.EvalSymlinks(link); err == nil { // a path may have just been removed
			all = append(all, blockDir(dir))
		}
	}
	return all
}

// isMultipath recognises the maps of multipath(8), and isMappedPartition those of kpartx(8).
func (d blockDir) isMultipath() bool       { return strings.HasPrefix(d.attribute("dm/uuid"), "mpath-") }
func (d blockDir) isMappedPartition() bool { return strings.HasPrefix(d.attribute("dm/uuid"), "part") }

// serial returns the WWID of the device's disk, or "". The registry stores it, so it must never change for a device.
func (d blockDir) serial() string {
	for _, pattern := range []string{"wwid", "device/wwid", "slaves/*/wwid", "slaves/*/device/wwid"} {
		for _, file := range d.whole().glob(pattern) {
			if text, missing := os.ReadFile(file); missing == nil { // fails if the device has no WWID
				return strings.Join(strings.Fields(string(text)), " ")
			}
		}
	}
	return ""
}

// checkOnlyPartition fails if the device is one of several partitions.
func (d blockDir) checkOnlyPartition() error {
	if disk := d.whole(); disk != d && len(disk.glob("*/partition")) > 1 {
		return fmt.Errorf("%s has other partitions, but a reservation covers the whole disk", disk.device())
	}
	return nil
}

// checkExclusive fails unless the device is the only user of one disk. Other nodes may have activated volumes that
// this one does not see, so a volume must also fill the disk.
func (d blockDir) checkExclusive() error {
	lower := d.lower()
	switch {
	case len(lower) == 0 || d.isMultipath():
		return d.checkOnlyPartition()
	case len(lower) > 1:
		return fmt.Errorf("%s is built on several devices, but a reservation covers one disk", d.device())
	case len(lower[0].glob("holders/*")) > 1:
		return fmt.Errorf("%s shares %s with other volumes, but a reservation covers the whole disk", d.device(),
			lower[0].device())
	case !d.isMappedPartition() && lower[0].size()-d.size() > maxOverhead:
		return fmt.Errorf("%s does not fill %s, but a reservation covers the whole disk; extend the volume",
			d.device(), lower[0].device())
	}
	return lower[0].checkExclusive()
}

// paths returns the whole disks at the bottom of the device, except for SCSI devices that take no commands now.
func (d blockDir) paths() (all []blockDir) {
	lower := d.lower()
	for _, l := range lower {
		all = append(all, l.paths()...)
	}
	state := d.whole().attribute("device/state")
	if len(lower) == 0 && state != "offline" && state != "transport-offline" && state != "blocked" {
		all = append(all, d.whole())
	}
	return all
}

// onMultipath reports whether the device is a multipath map or is built on one.
func (d blockDir) onMultipath() bool {
	lower := d.lower()
	return d.isMultipath() || len(lower) == 1 && lower[0].onMultipath()
}

// reservable returns the Disk that reserves device, whose directory is d, and its name for messages.
func (d blockDir) reservable(device string) (_ reserve.Disk, name string) {
	if d.whole() != d {
		device = d.whole().device()
	}
	if !d.onMultipath() {
		if paths := d.paths(); len(d.lower()) == 1 && len(paths) == 1 {
			device = paths[0].device() // see reserve.Multipath
		}
		return reserve.Device(device), device
	}
	disk := &reserve.Multipath{}
	for _, path := range d.paths() {
		disk.Paths = append(disk.Paths, reserve.Device(path.device()))
	}
	return disk, device
}
