package kmod

import (
	"encoding/binary"
	"encoding/hex"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"

	"ssi/internal/whole"
)

// names are those of a disk by its serial number and by its place in the machine, as udev
// makes them for /dev/disk/by-id and by-path (60-persistent-storage.rules, path_id), and that
// of a device-mapper device. What sysfs does not tell has none.
func (d Disks) names(name string) (ids, paths []string, mapper string) {
	dir, err := filepath.EvalSymlinks(filepath.Join(d.Sys, "class/block", name))
	if err != nil {
		return nil, nil, ""
	}
	suffix := ""
	if n, err := readNumber(filepath.Join(dir, "partition")); err == nil {
		dir, suffix = filepath.Dir(dir), "-part"+strconv.FormatInt(n, 10)
	}
	read := func(file string) string {
		b, err := whole.Read(filepath.Join(dir, file), 4096)
		if err != nil {
			return ""
		}
		return string(b)
	}
	if mapper = strings.TrimSpace(read("dm/name")); mapper != "" {
		ids = append(ids, "dm-name-"+mapper)
		if uuid := strings.TrimSpace(read("dm/uuid")); uuid != "" {
			ids = append(ids, "dm-uuid-"+uuid)
		}
		return ids, nil, mapper
	}
	place := diskPath(dir)
	serial := plainID(read("serial"))
	switch {
	case serial != "" && strings.Contains(dir, "/virtio"):
		ids = append(ids, "virtio-"+serial)
	case strings.HasPrefix(filepath.Base(dir), "nvme"):
		if model, serial := plainID(read("device/model")), plainID(read("device/serial")); model != "" &&
			serial != "" {
			ids = append(ids, "nvme-"+model+"_"+serial)
		}
		if wwid := plainID(read("wwid")); wwid != "" {
			ids = append(ids, "nvme-"+wwid)
		}
	default:
		ids = append(ids, scsiIDs([]byte(read("device/vpd_pg83")))...)
	}
	for i := range ids {
		ids[i] += suffix
	}
	for _, p := range place {
		paths = append(paths, p+suffix)
	}
	return ids, paths, ""
}

// plainID is a serial number as a part of a file name: blanks in it are one _, and so is
// what a name better does not have.
func plainID(s string) string {
	s = strings.Join(strings.Fields(strings.Trim(s, "\x00")), "_")
	return strings.Map(func(r rune) rune {
		if r < 0x80 && (r >= '0' && r <= '9' || r >= 'A' && r <= 'Z' || r >= 'a' && r <= 'z' ||
			strings.ContainsRune("#+-.:=@_", r)) {
			return r
		}
		return '_'
	}, s)
}

// scsiIDs are the names in the page of vital product data 0x83, Device Identification (SPC-4, 7.8.6).
// The kernel's ATA layer puts model and serial number there (SAT-3, 10.3.4.2).
func scsiIDs(page []byte) (ids []string) {
	if len(page) < 4 || page[1] != 0x83 {
		return nil
	}
	list := page[4:min(len(page), 4+int(binary.BigEndian.Uint16(page[2:])))]
	for len(list) >= 4 && len(list) >= 4+int(list[3]) {
		kind, id := list[1]&0x3f, list[4:4+int(list[3])] // association 0: the device itself
		list = list[4+len(id):]
		switch {
		case kind == 3 && len(id) >= 8: // NAA
			ids = append(ids, "wwn-0x"+hex.EncodeToString(id), "scsi-3"+hex.EncodeToString(id))
		case kind == 1 && len(id) == 68 && strings.HasPrefix(string(id), "ATA     "):
			// vendor, model of 40 bytes, serial number of 20
			ids = append(ids, "ata-"+plainID(string(id[8:48]))+"_"+plainID(string(id[48:])))
		}
	}
	return ids
}

// diskPath is where a disk is plugged in, from its directory in sysfs.
func diskPath(dir string) []string {
	m := regexp.MustCompile(`^.*/([0-9a-f]{4}:[0-9a-f]{2}:[0-9a-f]{2}\.[0-7])/(.*)$`).FindStringSubmatch(dir)
	if m == nil {
		return nil
	}
	bus, rest := "pci-"+m[1], m[2]
	target := regexp.MustCompile(`/[0-9]+:([0-9]+:[0-9]+:[0-9]+)/`).FindStringSubmatch(rest)
	ata := regexp.MustCompile(`^ata([0-9]+)/`).FindStringSubmatch(rest)
	nvme := regexp.MustCompile(`^nvme/nvme[0-9]+/nvme[0-9]+(?:c[0-9]+)?n([0-9]+)$`).FindStringSubmatch(rest)
	switch {
	case ata != nil:
		return []string{bus + "-ata-" + ata[1], bus + "-ata-" + ata[1] + ".0"}
	case nvme != nil:
		return []string{bus + "-nvme-" + nvme[1]}
	case target != nil:
		return []string{bus + "-scsi-0:" + target[1]}
	case strings.HasPrefix(rest, "virtio"):
		return []string{bus, "virtio-" + bus}
	}
	return nil
}

// volumeName is the name of an LVM volume for the device mapper: a dash in a name is two.
func volumeName(group, volume string) string {
	return strings.ReplaceAll(group, "-", "--") + "-" + strings.ReplaceAll(volume, "-", "--")
}
